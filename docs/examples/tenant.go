// Follows settings and holds a lock, with the settings for production. docs/guides/languages.md explains them.
//
//	KVCTL_ENDPOINTS=127.0.0.1:2379 go run tenant.go
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
)

const ttl, margin = 60 * time.Second, 5 * time.Second

var secret = cmp.Or(os.Getenv("KVCLUSTER_CREDENTIALS"), "/etc/kvcluster/client") + "/"

func main() {
	kv, ctx := connect(), context.Background()
	// Progress keeps a quiet watch's revision fresh. Otherwise it is compacted when the watch reconnects.
	changes := kv.Watch(ctx, "settings/", clientv3.WithPrefix(), clientv3.WithProgressNotify())
	go func() {
		for batch := range changes {
			for _, event := range must(batch.Events, batch.Err()) {
				fmt.Printf("%s = %s\n", event.Kv.Key, event.Kv.Value)
			}
		}
		log.Fatal("the watch has ended")
	}()

	session := must(concurrency.NewSession(kv, concurrency.WithLease(keptLease(kv))))
	// Waiting can fail in a rollout. Another attempt is safe, because the key is named after the lease.
	lock := concurrency.NewMutex(session, "locks/go")
	for err := lock.Lock(ctx); err != nil; err = lock.Lock(ctx) {
		log.Print("lock: ", err)
		time.Sleep(time.Second)
	}
	fmt.Println("locked")
	select {} // do the work here
}

// keptLease ends the program before its lease can expire. session.Done() may come after the lock has passed on.
func keptLease(kv *clientv3.Client) clientv3.LeaseID {
	expiry := time.AfterFunc(ttl-margin, func() { log.Fatal("the lock is lost") })
	lease := must(kv.Grant(context.Background(), int64(ttl.Seconds()))).ID
	go func() {
		for range time.Tick(ttl / 6) {
			sent := time.Now()
			if _, err := kv.KeepAliveOnce(context.Background(), lease); err == nil {
				expiry.Reset(ttl - margin - time.Since(sent))
			} else if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				expiry.Reset(0)
			}
		}
	}()
	return lease
}

func connect() *clientv3.Client {
	service, _ := os.ReadFile(secret + "endpoints")
	endpoints := cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), string(service), "127.0.0.1:2379")
	pauses := backoff.DefaultConfig
	pauses.MaxDelay = 5 * time.Second // by default, two minutes
	config := clientv3.Config{
		Endpoints:            strings.Split(endpoints, ","),
		DialKeepAliveTime:    10 * time.Second, // without these two, the client waits 15 minutes for a lost node
		DialKeepAliveTimeout: 3 * time.Second,
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(dial),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: 20 * time.Second}),
		},
	}
	prefix, hasPrefix := os.LookupEnv("KVCLUSTER_PREFIX")
	if strings.HasSuffix(string(service), endpoints) { // the Secret is for this cluster
		config.DialOptions = append(config.DialOptions, grpc.WithTransportCredentials(renewedTLS{credentials.NewTLS(nil)}))
		if !hasPrefix {
			prefix = string(must(os.ReadFile(secret + "KVCLUSTER_PREFIX")))
		}
	}
	kv := must(clientv3.New(config))
	kv.KV = namespace.NewKV(kv.KV, prefix)
	kv.Watcher = namespace.NewWatcher(kv.Watcher, prefix)
	kv.Lease = namespace.NewLease(kv.Lease, prefix)
	return kv
}

// dial starts anew each second, because a Service sends some connections to a lost node for a while.
// A short MinConnectTimeout would do that too, but would also end the TLS handshakes of a busy member.
func dial(ctx context.Context, address string) (conn net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address)
	ips, err := lookUp(host)
	dialer := net.Dialer{Timeout: time.Second, KeepAlive: -1} // gRPC's pings replace TCP's
	for again := err == nil; again; again = os.IsTimeout(err) && ctx.Err() == nil {
		for _, ip := range ips {
			if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip, port)); err == nil {
				return conn, nil
			}
		}
	}
	return nil, err
}

var lastIPs sync.Map

// lookUp falls back on the last answer, because a lost node may take a DNS server with it.
func lookUp(host string) (_ []string, err error) {
	var patience <-chan time.Time
	if _, known := lastIPs.Load(host); known {
		patience = time.After(250 * time.Millisecond)
	}
	answer := make(chan error, 1)
	go func() {
		ips, err := net.LookupHost(host)
		if err == nil {
			lastIPs.Store(host, ips)
		} else if cause, ok := err.(*net.DNSError); ok && cause.IsNotFound {
			lastIPs.Delete(host)
		}
		answer <- err
	}()
	select {
	case err = <-answer:
	case <-patience:
	}
	if ips, known := lastIPs.Load(host); known {
		return ips.([]string), nil
	}
	return nil, cmp.Or(err, errors.New(host+" has no address"))
}

// renewedTLS reads the files for each connection, because the operator renews them.
type renewedTLS struct {
	credentials.TransportCredentials
}

func (renewedTLS) ClientHandshake(ctx context.Context, host string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	files := transport.TLSInfo{TrustedCAFile: secret + "ca.crt", CertFile: secret + "tls.crt", KeyFile: secret + "tls.key"}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, nil, err
	}
	return credentials.NewTLS(config).ClientHandshake(ctx, host, conn)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
