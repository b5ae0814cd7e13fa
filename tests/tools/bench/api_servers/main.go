// Sends what three API servers of Kubernetes 1.38 send to their store. ../control_plane.py builds and drives it.
//
// For each second, with 5,000 nodes:
//
//	500 Lease updates of 870 bytes   one per node in 10 s; the size follows from NVIDIA/NVSentinel#1789
//	 17 Node updates of 12 kB        one per node in 5 minutes; the size is assumed
//	350 Pod writes of 10 kB          50 pods (assumed) are created, updated 5 times and deleted;
//	                                 etcd-io/etcd#22332 gives 10 to 20 kB for real pods, and 4 kB for those of tests
//	250 Events of 700 bytes          5 per pod, 1,000 on a lease (kubernetes/kubernetes#98257)
//	170 gets, 8 consistent lists     NVIDIA/NVSentinel#1705; the gets are of pods, and the lists of nodes
//	  3 counts, 1 paged list         a count per kind, API server and minute; the list is of one namespace (assumed)
//
// Each API server uses its own member, and watches 3 busy and 60 quiet kinds without previous values. Gets and consistent
// lists read only the revision, and wait until their watch has reached it; see `cache`. Every write is a transaction that
// compares the revision. It reads nothing, because updates and deletions start from the API server's cache.
// Time runs faster for compactions (15 s) and for the leases of Events (30 s).
//
// With -mix=1.37, watches ask for previous values, gets read the value, and transactions read it if the comparison fails.
// A consistent list then reads the revision and asks for progress once, without waiting.
//
// A recording of Kubernetes 1.34 with 20 nodes of kwok 0.7 and 60 pods confirms the rate of Leases, a pod's seven writes
// (of 7 kB, without a kubelet's status), the form of all writes, and about 60 watches. It can't confirm the updates of Nodes,
// or the number of Events. The mix lacks what it also shows: 8 writes of 6 kB per pod by the controllers of a Deployment and
// a Service, twice as many gets per write, 6 % failed comparisons, and a list of all Events' keys about once a minute.
//
// Each line of the input is a phase and its seconds. The answer is a line of JSON; see `report`.
//
//	leader    only finds the leader
//	rest      5 Lease updates a second
//	fill      creates the nodes and pods, and begins to compact
//	held      the mix at the rate of -nodes; requests are timed from when they were due
//	highest   the mix, as fast as 300 callers can send it
//	list      stops compacting, and lists all pods as a starting API server does
package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/metadata"
)

var (
	endpoints = flag.String("endpoints", "", "three members, with commas")
	caFile    = flag.String("cacert", "", "the members' authority")
	certFile  = flag.String("cert", "", "the client's certificate")
	keyFile   = flag.String("key", "", "its key")
	nodeCount = flag.Int("nodes", 5000, "number of nodes")
	podCount  = flag.Int("pods", 20000, "number of pods")
	podBytes  = flag.Int("pod-bytes", 10000, "average size of a pod")
	version   = flag.String("mix", "1.38", "the version of Kubernetes: 1.38 or 1.37")
)

// usesCache tells whether the features ConsistentGetFromCache and WatchFromStorageWithoutPrevKV are on.
func usesCache() bool { return *version != "1.37" }

// Both are those of k8s.io/apiserver v0.38.0, in pkg/storage/cacher.
const (
	progressInterval = 100 * time.Millisecond
	longestWait      = 3 * time.Second
)

type report struct {
	Leader       int     `json:"leader"` // index in -endpoints
	Term         uint64  `json:"term"`
	Requests     int     `json:"requests"`
	Seconds      float64 `json:"seconds"`
	PayloadBytes int64   `json:"payload_bytes"` // keys and values written
	WriteP99     float64 `json:"write_p99_ms"`
	GetP99       float64 `json:"get_p99_ms"`
	WatchP99     float64 `json:"watch_p99_ms"` // from a write to its watchers
	Failed       int64   `json:"failed"`       // requests, and events that were out of order or differed from what the watch asked for
	Missing      int64   `json:"missing"`      // events that have not reached a watcher
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

type object struct {
	key      string
	revision int64
	writes   int
}

type kind struct {
	prefix  string
	size    int
	objects chan *object
	clients [3]*etcd.Client
	caches  [3]*cache
}

// cache follows how far one API server's watch of one kind has come. It holds no objects.
type cache struct {
	client *etcd.Client
	prefix string
	stream context.Context
	wake   chan bool // tells askForProgress about a new waiter

	sync.Mutex
	revision int64
	waiters  map[chan bool]int64 // the revision that each waits for
}

func (c *cache) advance(revision int64) {
	c.Lock()
	defer c.Unlock()
	c.revision = revision
	for waiter, wanted := range c.waiters {
		if wanted <= revision {
			close(waiter)
			delete(c.waiters, waiter)
		}
	}
}

func (c *cache) hasWaiters() bool { c.Lock(); defer c.Unlock(); return len(c.waiters) > 0 }

// askForProgress asks only while a request waits, and at most once in each interval.
func (c *cache) askForProgress() {
	for range c.wake {
		for c.hasWaiters() {
			note(c.client.RequestProgress(c.stream))
			time.Sleep(progressInterval)
		}
	}
}

// waitFor returns whether the watch reached the revision in time.
func (c *cache) waitFor(revision int64) bool {
	c.Lock()
	if c.revision >= revision {
		c.Unlock()
		return true
	}
	waiter := make(chan bool)
	c.waiters[waiter] = revision
	c.Unlock()
	select {
	case c.wake <- true:
	default:
	}
	select {
	case <-waiter:
		return true
	case <-time.After(longestWait):
		c.Lock()
		defer c.Unlock()
		delete(c.waiters, waiter)
		return false
	}
}

// storeRevision reads a key that doesn't exist, so the answer has only a header.
func (c *cache) storeRevision(ctx context.Context) (int64, error) {
	r, err := c.client.Get(ctx, c.prefix, etcd.WithLimit(1))
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

// get reads the value from the store only if the watch is too slow.
func (c *cache) get(ctx context.Context, key string) error {
	if usesCache() {
		if revision, err := c.storeRevision(ctx); err != nil || c.waitFor(revision) {
			return err
		}
	}
	_, err := c.client.Get(ctx, key)
	return err
}

// consistentList gives up if the watch is too slow. A real API server would then list the store.
func (c *cache) consistentList(ctx context.Context) error {
	revision, err := c.storeRevision(ctx)
	if err != nil {
		return err
	}
	if !usesCache() {
		return c.client.RequestProgress(c.stream)
	}
	c.waitFor(revision)
	return nil
}

type samples struct {
	sync.Mutex
	all []time.Duration
}

func (s *samples) add(d time.Duration) { s.Lock(); s.all = append(s.all, d); s.Unlock() }

// takeP99 returns milliseconds, and forgets the samples.
func (s *samples) takeP99() float64 {
	s.Lock()
	defer s.Unlock()
	all := s.all
	if s.all = nil; all == nil {
		return 0
	}
	slices.Sort(all)
	return all[(len(all)-1)*99/100].Seconds() * 1000
}

var (
	began                                   = time.Now()
	leases, nodes, pods, events, quiet      *kind
	writeTimes, getTimes, watchTimes        samples
	payload, expected, seen, failed, newest atomic.Int64
	filler                                  []byte
	eventLease                              struct {
		sync.Mutex
		id   etcd.LeaseID
		left int
		made time.Time
	}
)

func note(err error) {
	if err != nil && failed.Add(1) <= 3 {
		log.Print(err)
	}
}

// value begins with the time. The rest has repeated names and random IDs, as a manifest does.
func value(size int) string {
	size = size*3/4 + rand.N(size/2)
	at := rand.N(len(filler) - size)
	return string(binary.BigEndian.AppendUint64(nil, uint64(time.Since(began)))) + string(filler[at:at+size])
}

func (k *kind) fresh() *object {
	if k == leases || k == nodes {
		return &object{key: fmt.Sprintf("%snode-%016x", k.prefix, rand.Uint64())}
	}
	return &object{key: fmt.Sprintf("%steam-%02d/worker-%016x", k.prefix, rand.N(100), rand.Uint64())}
}

func (k *kind) any() *etcd.Client { return k.clients[rand.N(3)] }

func (k *kind) swap(ctx context.Context, o *object, op etcd.Op) error {
	txn := k.any().Txn(ctx).If(etcd.Compare(etcd.ModRevision(o.key), "=", o.revision)).Then(op)
	if o.revision != 0 && !usesCache() {
		txn = txn.Else(etcd.OpGet(o.key))
	}
	r, err := txn.Commit()
	if err == nil && !r.Succeeded {
		err = errors.New("conflict on " + o.key)
	}
	if err != nil {
		*o = *k.fresh()
		return err
	}
	o.revision = r.Header.Revision
	newest.Store(o.revision)
	payload.Add(int64(len(o.key) + len(op.ValueBytes())))
	if k.caches[0] != nil {
		expected.Add(3)
	}
	return nil
}

// step makes the next change of the object whose turn it is.
func (k *kind) step(ctx context.Context) error {
	o := <-k.objects
	defer func() { k.objects <- o }()
	if o.writes++; k == pods && o.writes >= 7 {
		err := k.swap(ctx, o, etcd.OpDelete(o.key))
		o = k.fresh()
		return err
	}
	return k.swap(ctx, o, etcd.OpPut(o.key, value(k.size)))
}

func event(ctx context.Context) error {
	l := &eventLease
	l.Lock()
	if l.left--; l.left <= 0 || time.Since(l.made) > 10*time.Second {
		r, err := events.any().Grant(ctx, 30)
		if err != nil {
			l.Unlock()
			return err
		}
		l.id, l.left, l.made = r.ID, 1000, time.Now()
	}
	id, o := l.id, events.fresh()
	l.Unlock()
	return events.swap(ctx, o, etcd.OpPut(o.key, value(events.size), etcd.WithLease(id)))
}

func list(ctx context.Context, c *etcd.Client, prefix string, page int64) (count int, err error) {
	for from, revision := prefix, int64(0); ; {
		r, err := c.Get(ctx, from, etcd.WithRange(etcd.GetPrefixRangeEnd(prefix)), etcd.WithLimit(page), etcd.WithRev(revision))
		if err != nil {
			return count, err
		}
		if count += len(r.Kvs); !r.More {
			return count, nil
		}
		if from = string(r.Kvs[len(r.Kvs)-1].Key) + "\x00"; revision == 0 {
			revision = r.Header.Revision
		}
	}
}

const mixPer5000Nodes = 500 + 17 + 350 + 250 + 170 + 8 + 3 + 1

// mix sends request n of an endless, evenly shuffled sequence, and returns where its time belongs.
func mix(ctx context.Context, n int) (times *samples, err error) {
	n = n * 803 % mixPer5000Nodes
	share := func(count int) bool { n -= count; return n < 0 }
	switch {
	case share(500):
		return &writeTimes, leases.step(ctx)
	case share(17):
		return &writeTimes, nodes.step(ctx)
	case share(350):
		return &writeTimes, pods.step(ctx)
	case share(250):
		return &writeTimes, event(ctx)
	case share(170):
		o := <-pods.objects
		key := o.key
		pods.objects <- o
		return &getTimes, pods.caches[rand.N(3)].get(ctx, key)
	case share(8):
		err = nodes.caches[rand.N(3)].consistentList(ctx)
	case share(3):
		prefix := quiet.prefix
		if i := rand.N(64); i < 4 {
			prefix = []*kind{leases, nodes, pods, events}[i].prefix
		}
		_, err = quiet.any().Get(ctx, prefix, etcd.WithPrefix(), etcd.WithCountOnly())
	default:
		_, err = list(ctx, pods.any(), fmt.Sprintf("%steam-%02d/", pods.prefix, rand.N(100)), 100)
	}
	return nil, err
}

func (k *kind) watch(prefix string) {
	for i, c := range k.clients {
		stream := etcd.WithRequireLeader(metadata.AppendToOutgoingContext(context.Background(), "kind", prefix)) // a stream of its own
		last := must(c.Get(stream, prefix)).Header.Revision
		options := []etcd.OpOption{etcd.WithPrefix(), etcd.WithProgressNotify(), etcd.WithRev(last + 1)}
		if !usesCache() {
			options = append(options, etcd.WithPrevKV())
		}
		changes := c.Watch(stream, prefix, options...)
		cached := &cache{client: c, prefix: prefix, stream: stream, wake: make(chan bool, 1), revision: last, waiters: map[chan bool]int64{}}
		k.caches[i] = cached
		go cached.askForProgress()
		go func() {
			for r := range changes {
				note(r.Err())
				if r.IsProgressNotify() {
					last = max(last, r.Header.Revision)
				}
				for _, e := range r.Events {
					if e.Kv.ModRevision <= last || (e.PrevKv == nil) != (usesCache() || e.IsCreate()) {
						note(fmt.Errorf("revision %d after %d, with a previous value: %t", e.Kv.ModRevision, last, e.PrevKv != nil))
					}
					if last = e.Kv.ModRevision; len(e.Kv.Value) > 8 {
						watchTimes.add(time.Since(began) - time.Duration(binary.BigEndian.Uint64(e.Kv.Value)))
					}
					seen.Add(1)
				}
				cached.advance(last)
			}
		}()
	}
}

func leader() (index int, term uint64) {
	for range 300 {
		for i, c := range quiet.clients {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			s, err := c.Status(ctx, c.Endpoints()[0])
			cancel()
			if err == nil && s.Leader == s.Header.MemberId {
				return i, s.RaftTerm
			}
		}
		time.Sleep(200 * time.Millisecond)
	}
	log.Fatal("no member leads")
	return
}

// send ends after that many requests or seconds. A rate of 0 means as fast as possible.
func send(count, seconds int, rate float64, callers int, request func(context.Context, int) (*samples, error)) (sent int) {
	var group sync.WaitGroup
	slots, start := make(chan bool, callers), time.Now()
	for ; sent < count && time.Since(start).Seconds() < float64(seconds); sent++ {
		slots <- true
		n, due := sent, time.Now()
		if rate > 0 {
			due = start.Add(time.Duration(float64(n) / rate * 1e9))
			time.Sleep(time.Until(due))
		}
		group.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
			defer cancel()
			times, err := request(ctx, n)
			if note(err); times != nil {
				times.add(time.Since(due))
			}
			<-slots
		})
	}
	group.Wait()
	return sent
}

// fill creates objects, of which the first `changing` take part in the mix.
func (k *kind) fill(count, changing int) {
	send(count, math.MaxInt, 0, 100, func(ctx context.Context, n int) (*samples, error) {
		o := k.fresh()
		err := k.swap(ctx, o, etcd.OpPut(o.key, value(k.size)))
		if o.writes = 1 + n%6; n < changing {
			k.objects <- o
		}
		return nil, err
	})
}

var compactions *time.Ticker

func fillCluster() {
	leases.fill(*nodeCount, *nodeCount)
	nodes.fill(*nodeCount, *nodeCount)
	pods.fill(*podCount, 2000)
	nodes.watch(nodes.prefix)
	pods.watch(pods.prefix)
	compactions = time.NewTicker(15 * time.Second)
	go func() {
		revision := newest.Load()
		for range compactions.C {
			_, err := quiet.any().Compact(context.Background(), revision)
			note(err)
			revision = newest.Load()
		}
	}()
}

func renew(ctx context.Context, _ int) (*samples, error) { return &writeTimes, leases.step(ctx) }

func run(phase string, seconds int) (r report) {
	start := time.Now()
	switch phase {
	case "rest":
		r.Requests = send(math.MaxInt, seconds, 5, 10, renew)
	case "fill":
		fillCluster()
	case "held":
		r.Requests = send(math.MaxInt, seconds, float64(*nodeCount)*mixPer5000Nodes/5000, 1800, mix)
	case "highest":
		r.Requests = send(math.MaxInt, seconds, 0, 300, mix)
	case "list":
		compactions.Stop()
		must(list(context.Background(), pods.clients[0], pods.prefix, 10_000))
	}
	for i := 0; i < 1500 && seen.Load() < expected.Load(); i++ {
		time.Sleep(10 * time.Millisecond)
	}
	r.Seconds, r.PayloadBytes = time.Since(start).Seconds(), payload.Swap(0)
	r.WriteP99, r.GetP99, r.WatchP99 = writeTimes.takeP99(), getTimes.takeP99(), watchTimes.takeP99()
	r.Failed, r.Missing = failed.Load(), expected.Load()-seen.Load()
	r.Leader, r.Term = leader()
	return r
}

func newKind(folder string, size int, trust *tls.Config) *kind {
	k := &kind{prefix: "/registry/" + folder + "/", size: size, objects: make(chan *object, *nodeCount+*podCount+10)}
	for i, endpoint := range strings.Split(*endpoints, ",") {
		k.clients[i] = must(etcd.New(etcd.Config{Endpoints: []string{"https://" + endpoint}, TLS: trust, Logger: zap.NewNop()}))
	}
	return k
}

func main() {
	flag.Parse()
	debug.SetGCPercent(400)
	for len(filler) < 16<<20 {
		field := []string{"containers", "volumeMounts", "lastTransitionTime", "resources", "annotations", "conditions"}[rand.N(6)]
		filler = fmt.Appendf(filler, `"f:%s":{".":{},"f:name":"%012x"},`, field, rand.N(1<<48))
	}
	trust := must(transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}.ClientConfig())
	leases, nodes = newKind("leases/kube-node-lease", 870, trust), newKind("minions", 12000, trust)
	events, pods, quiet = newKind("events", 700, trust), newKind("pods", *podBytes, trust), newKind("quiet", 0, trust)
	leader()
	for i := range 60 {
		quiet.watch(fmt.Sprintf("/registry/kind%d/", i))
	}
	leases.watch(leases.prefix)
	leases.fill(10, 10)
	for {
		var phase string
		var seconds int
		if _, err := fmt.Scanln(&phase, &seconds); err != nil {
			return
		}
		must(0, json.NewEncoder(os.Stdout).Encode(run(phase, seconds)))
	}
}
