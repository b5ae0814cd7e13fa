package main

import (
	"context"
	"flag"
	"math/rand/v2"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const quietRate = 30 // calls per second of a quiet client

var loadAfter = flag.Duration("load-after", 0, "in the scenario cold, begin a load no sooner than this after the start")

// coldCluster has a leader on a cloud disk, and two followers in memory.
type coldCluster struct {
	cluster
	disk          *disk
	objects, size int
}

func newColdCluster(objects, size int) coldCluster {
	members := newCluster(3, false)
	d := mountDisk(members[0].path, diskBytes)
	members.start()
	fill(members[0], "big/", objects, size, min(100, 200_000/size), 4)
	return coldCluster{members, d, objects, size}
}

// restart empties the leader's page cache. It returns the seconds until that member serves.
func (c coldCluster) restart() float64 {
	leader := c.cluster[0]
	leader.stop()
	c.disk.remount()
	c.disk.limit(cloudDisk)
	defer sleepUntil(time.Now().Add(*loadAfter))
	return seconds(func() { leader.start(); leader.awaitReads() })
}

// measure runs three loads beside a quiet client, and calls prepare before each.
func (c coldCluster) measure(prepare func()) {
	leader := c.cluster[0]
	quiet := leader.connect("", eager)
	var slowest float64
	var elections uint64
	phase := func(name string, work func(etcd.WatchChan) float64) {
		prepare()
		c.electFirst()
		leader.until(get(quiet, "quiet"))
		term := c.cluster[1].status().RaftTerm
		ctx, cancel := context.WithTimeout(forever, callLimit)
		defer cancel()
		stopPuts, stopGets := inBackground(quietRate, put(quiet, "quiet", 1, 10)), inBackground(quietRate, get(quiet, "quiet"))
		report(name, work(leader.Watch(ctx, "big/", etcd.WithPrefix(), etcd.WithPrevKV())))
		slowest = max(slowest, stopGets().ms(100))
		stopPuts()
		elections += c.cluster[1].status().RaftTerm - term
	}
	phase("gets/s", func(etcd.WatchChan) float64 {
		return flatOut(32, 4*second, func(ctx context.Context) error {
			return errorOf(leader.Get(ctx, key("big/", rand.IntN(c.objects))))
		})
	})
	phase("watched updates/s", func(events etcd.WatchChan) float64 {
		go receive(events, 1<<30)
		return flatOut(32, 4*second, put(leader.Client, "big/", c.objects, c.size))
	})
	phase("a watched deletion of 3,000 keys, s, at most 20", func(events etcd.WatchChan) float64 {
		began := time.Now()
		within(callLimit, func(ctx context.Context) error {
			return errorOf(leader.Delete(ctx, key("big/", 6000), etcd.WithRange(key("big/", 9000))))
		})
		if receive(events, 3000) != nil {
			return callLimit.Seconds()
		}
		return time.Since(began).Seconds()
	})
	report("a quiet client's slowest get, ms", slowest)
	report("elections", elections)
}

// coldCache gives each load a leader that has just started.
func coldCache() {
	c := newColdCluster(50_000, 900)
	var starts, total float64
	c.measure(func() { total += c.restart(); starts++ })
	report("start, s", total/starts)
}

// largerThanMemory has 600 MB of data in 256 MiB.
func largerThanMemory() {
	c := newColdCluster(60_000, 10_000)
	fill(c.cluster[0], "last/", 10_500, 10, 1, 200) // or etcd would load the objects with its log
	c.cluster[0].confine("memory", "limit_in_bytes", 256<<20)
	report("start, s", c.restart())
	time.Sleep(3 * second)
	c.measure(func() {})
}
