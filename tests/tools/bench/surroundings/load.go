package main

import (
	"context"
	random "crypto/rand"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const callLimit = 20 * second

type call func(context.Context) error

var (
	forever = context.Background()
	noise   = func() string { data := make([]byte, 8<<20); random.Read(data); return string(data) }()
)

func value(size int) string                { return noise[rand.IntN(len(noise)-size):][:size] }
func key(prefix string, number int) string { return fmt.Sprintf("%s%06d", prefix, number) }

func put(client *etcd.Client, prefix string, keys, size int) call {
	return func(ctx context.Context) error {
		return errorOf(client.Put(ctx, key(prefix, rand.IntN(keys)), value(size)))
	}
}

func get(client *etcd.Client, name string, options ...etcd.OpOption) call {
	return func(ctx context.Context) error { return errorOf(client.Get(ctx, name, options...)) }
}

func within(limit time.Duration, try call) error {
	ctx, cancel := context.WithTimeout(forever, limit)
	defer cancel()
	return try(ctx)
}

// times collects the durations of calls, including those that fail.
type times struct {
	sync.Mutex
	all      []time.Duration
	failures []error
}

func (t *times) measure(try call) {
	began := time.Now()
	err := within(callLimit, try)
	t.Lock()
	defer t.Unlock()
	t.all = append(t.all, time.Since(began))
	if err != nil {
		t.failures = append(t.failures, err)
	}
}

// ms returns a percentile in milliseconds.
func (t *times) ms(percent int) float64 {
	slices.Sort(t.all)
	return t.all[(len(t.all)-1)*percent/100].Seconds() * 1000
}

func parallel(count int, work func()) {
	var group sync.WaitGroup
	for range count {
		group.Go(work)
	}
	group.Wait()
}

// each calls work with all numbers below count.
func each(count, workers int, work func(int)) {
	var taken atomic.Int64
	parallel(workers, func() {
		for number := int(taken.Add(1)); number <= count; number = int(taken.Add(1)) {
			work(number - 1)
		}
	})
}

// flatOut has callers that each send the next call once they have an answer. It returns the successes per second.
func flatOut(callers int, span time.Duration, try call) float64 {
	t, began := &times{}, time.Now()
	parallel(callers, func() {
		for time.Since(began) < span {
			t.measure(try)
		}
	})
	return float64(len(t.all)-len(t.failures)) / time.Since(began).Seconds()
}

// arrivals sends calls at random times until ctx ends, without waiting for answers.
func arrivals(ctx context.Context, perSecond float64, try call) *times {
	var group sync.WaitGroup
	defer group.Wait()
	for t, due := (&times{}), time.Now(); ; {
		group.Go(func() { t.measure(try) })
		due = due.Add(time.Duration(rand.ExpFloat64() / perSecond * float64(second)))
		if time.Sleep(time.Until(due)); ctx.Err() != nil {
			return t
		}
	}
}

// inBackground sends calls until the returned function is called.
func inBackground(perSecond float64, try call) func() *times {
	ctx, cancel := context.WithCancel(forever)
	result := make(chan *times)
	go func() { result <- arrivals(ctx, perSecond, try) }()
	return func() *times { cancel(); return <-result }
}

func seconds(work func()) float64 {
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

// fill writes keys in random order, as years of updates would leave them.
func fill(m *member, prefix string, keys, size, batch, writers int) {
	order := rand.Perm(keys)
	each(keys/batch, writers, func(at int) {
		var puts []etcd.Op
		for _, number := range order[at*batch:][:batch] {
			puts = append(puts, etcd.OpPut(key(prefix, number), value(size)))
		}
		for errorOf(m.Txn(forever).Then(puts...).Commit()) != nil {
			time.Sleep(100 * ms)
		}
	})
}

func receive(events etcd.WatchChan, count int) error {
	for response := range events {
		if count -= len(response.Events); count <= 0 {
			return nil
		}
	}
	return fmt.Errorf("%d events are missing", count)
}
