package main

import (
	"context"
	"flag"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const stormLimit = 45 * second

var clients = flag.Int("clients", 2000, "in the scenario storm")

// storm restarts a member with half a core under etcd's Go clients, each with TLS, a password and a watch.
func storm() {
	members := newCluster(1, true)
	m := members[0]
	m.confine("memory", "limit_in_bytes", 1<<30)
	members.start()
	must(m.RoleAdd(forever, "root"))
	for _, user := range []string{"root", "app"} {
		must(m.UserAdd(forever, user, user))
		must(m.UserGrantRole(forever, user, "root"))
	}
	must(m.AuthEnable(forever))
	quiet := m.connect("root", eager)

	// Before the restart, all clients share one login, or preparing would take minutes.
	token := must(m.Authenticate(forever, "app", "app")).Token
	var restarted atomic.Bool
	var served, closed atomic.Int64
	shareLogin := grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, response any,
		connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if login, ok := response.(*pb.AuthenticateResponse); ok {
			if !restarted.Load() {
				login.Token = token
				return nil
			}
		}
		return invoke(ctx, method, request, response, connection, options...)
	})
	// They return together, once the member has the event that they wait for.
	var away sync.RWMutex
	dialLater := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		away.RLock()
		defer away.RUnlock()
		return net.Dial("tcp", address)
	})
	next := etcd.WithRev(must(quiet.Put(forever, "quiet", "")).Header.Revision + 1)
	each(*clients, 16, func(int) {
		client := m.connect("app", shareLogin, dialLater)
		events := client.Watch(forever, "news", next)
		go func() {
			for response, isFirst := <-events, true; len(response.Events) == 0; response, isFirst = <-events, false {
				if isFirst {
					closed.Add(1)
				}
				time.Sleep(2*second + rand.N(6*second)) // a careful program watches again
				events = client.Watch(forever, "news", next)
			}
			served.Add(1)
		}()
	})
	m.confine("cpu", "cfs_quota_us", 50_000)
	restarted.Store(true)
	away.Lock()
	m.stop()
	m.start()
	m.until(func(ctx context.Context) error { return errorOf(quiet.Put(ctx, "news", "restarted")) })
	away.Unlock()
	stopQuiet := inBackground(quietRate, put(quiet, "quiet", 1, 10))
	report("until all watches work, s, at most 45", seconds(func() {
		for began := time.Now(); served.Load() < int64(*clients) && time.Since(began) < stormLimit; {
			time.Sleep(100 * ms)
		}
	}))
	report("watches that work by then", served.Load())
	report("watches that were closed", closed.Load())
	stopQuiet()
}
