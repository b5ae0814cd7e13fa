package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
)

var (
	volumeMiB = flag.Int("volume-mib", 1024, "in the scenario filled; a third is the quota")
	percent   = flag.Int("percent", 30, "of the quota that objects and their history take")
	periods   = flag.Int("periods", 6, "of 10,000 updates and a compaction; the second half is measured")
	roomy     = flag.Bool("roomy", false, "give the same objects a large quota and volume, which etcd's pages need")
)

// filledQuota updates objects of 3 kB, mostly a few of them, and compacts as Kubernetes does.
func filledQuota() {
	const size, busy, history = 3000, 1500, 15_000
	members := newCluster(1, false)
	m, volume := members[0], *volumeMiB<<20
	objects := (volume/3**percent/100/(size+50) - history) / 100 * 100
	if *roomy {
		volume = diskBytes
	}
	m.flags = append(m.flags, fmt.Sprint("--quota-backend-bytes=", volume/3))
	d := mountDisk(m.path, volume)
	members.start()
	fill(m, "pods/", objects, size, 100, 1)
	mark, before := m.status().Header.Revision, 0
	for period := range *periods {
		if period == *periods/2 {
			before = d.writtenBytes()
		}
		for range 100 {
			chosen := map[int]bool{}
			for len(chosen) < 85 {
				chosen[rand.IntN(busy)] = true
			}
			for len(chosen) < 100 {
				chosen[busy+rand.IntN(objects-busy)] = true
			}
			var puts []etcd.Op
			for number := range chosen {
				puts = append(puts, etcd.OpPut(key("pods/", number), value(size)))
			}
			must(m.Txn(forever).Then(puts...).Commit())
			time.Sleep(30 * ms)
		}
		mark = must(m.Compact(forever, mark)).Header.Revision
	}
	time.Sleep(4 * second) // space is freed after the answer
	payload := (*periods - *periods/2) * 10_000 * (size + 11)
	report(fmt.Sprintf("written at %d %% of the quota, times the payload", *percent), float64(d.writtenBytes()-before)/float64(payload))
}

// listsInFullMemory fills 93 % of the room for data that kvnode has in 128 MiB. Clients then list, write and watch,
// as API servers do when they start.
func listsInFullMemory() {
	const keyBytes, prefix = 200, "/registry/events/"
	members := newCluster(1, false)
	m := members[0]
	mountDisk(m.path, diskBytes)
	m.confine("memory", "limit_in_bytes", 128<<20)
	members.start()
	lease := etcd.WithLease(must(m.Grant(forever, 3600)).ID)
	ctx, cancel := context.WithTimeout(forever, 90*second)
	defer cancel()
	go func(ended chan struct{}) { <-ended; cancel() }(m.ended)
	each((58<<20)*93/100/(2*keyBytes+220)/100, 3, func(int) {
		var puts []etcd.Op
		for range 100 {
			name := fmt.Sprintf("%sns/%016x", prefix, rand.Uint64())
			puts = append(puts, etcd.OpPut(name+strings.Repeat("x", keyBytes-len(name)), value(450), lease))
		}
		m.Txn(ctx).Then(puts...).Commit()
	})
	list := func(limit int64, pages int) {
		client := m.connect("")
		for from, revision := prefix, int64(0); pages > 0; pages-- {
			page, err := client.Get(ctx, from, etcd.WithRange(etcd.GetPrefixRangeEnd(prefix)), etcd.WithLimit(limit), etcd.WithRev(revision))
			if err != nil || !page.More {
				return
			}
			if from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"; revision == 0 {
				revision = page.Header.Revision
			}
		}
	}
	list(500, 90)
	for _, start := range []int64{2, 2, 0, 0, 0, 0} { // nobody reads these
		if stream, err := pb.NewWatchClient(m.connect("").ActiveConnection()).Watch(ctx); err == nil {
			create := &pb.WatchCreateRequest{Key: []byte("/registry/"), RangeEnd: []byte("/registry0"), PrevKv: true, StartRevision: start}
			stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		}
	}
	var lists sync.WaitGroup
	lists.Go(func() { parallel(3, func() { list(10_000, 5) }) })
	each(150, 8, func(int) {
		var puts []etcd.Op
		for _, number := range rand.Perm(2000)[:50] {
			puts = append(puts, etcd.OpPut(key("/registry/pods/", number), value([]int{900, 1900, 10_000}[rand.IntN(3)])))
		}
		m.Txn(ctx).Then(puts...).Commit()
	})
	lists.Wait()
	time.Sleep(second)
	killed := 0
	select {
	case <-m.ended:
		killed = 1
	default:
	}
	report("members that were killed", killed)
}
