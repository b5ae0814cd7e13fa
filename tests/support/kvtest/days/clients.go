// Ordinary clients of etcd, which run until they are killed. Each line of output has a kind of call or event,
// its key, when it began and ended, and whether it went well.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "")
	prefix    = flag.String("prefix", "", "of the keys that it writes")
	work      = flag.String("work", "", "some of put, get, stale, lock, hold, wait, strict and bulk")
	rate      = flag.Int("rate", 3, "calls of each kind in a second")
	workers   = flag.Int("workers", 30, "puts that bulk keeps under way")
	total     = flag.Int64("total", 1<<40, "puts after which bulk ends")
	patience  = flag.Duration("patience", time.Second, "the timeout of a lock")
	count     atomic.Int64
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func report(kind, key string, begun time.Time, isGood bool) {
	fmt.Println(kind, key, begun.UnixMicro(), time.Now().UnixMicro(), isGood)
}

// The keepalives are those of Kubernetes.
func connect(to ...string) *v3.Client {
	return must(v3.New(v3.Config{Endpoints: to, Logger: zap.NewNop(), DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second}))
}

func call(kind string, timeout time.Duration, do func(context.Context, string) error) {
	limit, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	begun, key := time.Now(), fmt.Sprint(*prefix, count.Add(1))
	report(kind, key, begun, do(limit, key) == nil)
}

func put(client *v3.Client, size int) func(context.Context, string) error {
	value := make([]byte, size)
	rand.Read(value)
	return func(limit context.Context, key string) error {
		_, err := client.Put(limit, key, string(value))
		return err
	}
}

func get(client *v3.Client, options ...v3.OpOption) func(context.Context, string) error {
	return func(limit context.Context, key string) error {
		_, err := client.Get(limit, key, options...)
		return err
	}
}

// Each lock has a new name, so none is contended or needs to be released.
func lock(client *v3.Client) func(context.Context, string) error {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(200)))
	return func(limit context.Context, key string) error { return concurrency.NewMutex(session, key).Lock(limit) }
}

func repeat(kind string, timeout time.Duration, do func(context.Context, string) error) {
	for range time.Tick(time.Second / time.Duration(*rate)) {
		go call(kind, timeout, do)
	}
}

// Holds a lock on a lease of 15 s, and watches. Both streams begin at the given member, so no day depends on luck.
func hold(first string, all []string) {
	client := connect(first)
	session := must(concurrency.NewSession(client, concurrency.WithTTL(15)))
	must(0, concurrency.NewMutex(session, "held/"+*prefix+first).Lock(context.Background()))
	answers := client.Watch(context.Background(), "seen/", v3.WithPrefix(), v3.WithFilterDelete())
	client.SetEndpoints(all...)
	go func() {
		<-session.Done()
		report("lease", first, time.Now(), false)
	}()
	for answer := range answers {
		for _, event := range answer.Events {
			report("event", string(event.Kv.Key), time.Now(), true)
		}
	}
	report("watch", first, time.Now(), false)
}

// Waits in the given member's Lock service behind a holder, and doesn't call again after a failure.
// Both leases outlast the day, as if another connection renewed them.
func wait(member string) {
	client, forever := connect(member), context.Background()
	locks, name := v3lockpb.NewLockClient(client.ActiveConnection()), "queue/"+*prefix+member
	holder, waiter := must(client.Grant(forever, 600)).ID, must(client.Grant(forever, 600)).ID
	held := must(locks.Lock(forever, &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(holder)}))
	begun, key := time.Now(), fmt.Sprintf("%s/%x", name, int64(waiter))
	report("holder", string(held.Key), begun, true)
	report("waiter", key, begun, true)
	_, err := locks.Lock(forever, &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(waiter)})
	report("wait", key, begun, err == nil)
}

// Puts, gets and watches through one member, and asks it to refuse each while it has no leader.
func strict(member string) {
	client := connect(member)
	for _, do := range []func(context.Context, string) error{put(client, 100), get(client)} {
		go repeat("strict", 5*time.Second, func(limit context.Context, key string) error {
			return do(v3.WithRequireLeader(limit), key)
		})
	}
	for range client.Watch(v3.WithRequireLeader(context.Background()), "quiet") {
	}
	report("watch", member, time.Now(), false)
}

func main() {
	flag.Parse()
	all := strings.Split(*endpoints, ",")
	var running sync.WaitGroup
	// Each kind has its own client. In a shared one, round robin could send all puts to the same member.
	for _, kind := range strings.Split(*work, ",") {
		switch kind {
		case "put":
			running.Go(func() { repeat(kind, 5*time.Second, put(connect(all...), 2000)) })
		case "get":
			running.Go(func() { repeat(kind, 5*time.Second, get(connect(all...))) })
		case "stale":
			running.Go(func() { repeat(kind, time.Second, get(connect(all...), v3.WithSerializable())) })
		case "lock":
			running.Go(func() { repeat(kind, *patience, lock(connect(all...))) })
		case "hold":
			for _, first := range all {
				running.Go(func() { hold(first, all) })
			}
		case "wait":
			for _, member := range all {
				running.Go(func() { wait(member) })
			}
		case "strict":
			for _, member := range all {
				running.Go(func() { strict(member) })
			}
		case "bulk":
			do := put(connect(all...), 100_000)
			for range *workers {
				running.Go(func() {
					for count.Load() < *total {
						call(kind, 30*time.Second, do)
					}
				})
			}
		}
	}
	running.Wait()
}
