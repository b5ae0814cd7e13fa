// steady-clients COUNT ENDPOINTS [FOLDER]: ordinary clients of etcd, which know nothing of sick members.
//
// Each puts 2 kB three times a second with a timeout of 5 s, watches its key, and keeps a lease of 60 s.
// FOLDER has a KVUser's certificates. It prints the totals as JSON once a second, until it is killed.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var lock sync.Mutex
var totals struct {
	Written    int `json:"written"`
	Failed     int `json:"failed"`
	LostLeases int `json:"lost_leases"`
	// When the last failed call began, and the time since which each client's watch has had an event.
	FailedAt  float64 `json:"failed_s"`
	WatchedAt float64 `json:"watched_s"`
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func now() float64 { return float64(time.Now().UnixMilli()) / 1000 }

func locked(change func()) {
	lock.Lock()
	defer lock.Unlock()
	change()
}

func run(client *v3.Client, key string, watchedAt *float64) {
	session := must(concurrency.NewSession(client, concurrency.WithTTL(60)))
	go func() {
		<-session.Done()
		locked(func() { totals.LostLeases++ })
	}()
	go func() {
		for answer := range client.Watch(context.Background(), key) {
			if len(answer.Events) > 0 {
				locked(func() { *watchedAt = now() })
			}
		}
	}()
	for range time.Tick(time.Second / 3) {
		go func() {
			limit, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			begun := now()
			if _, err := client.Put(limit, key, strings.Repeat(".", 2000)); err == nil {
				locked(func() { totals.Written++ })
			} else {
				locked(func() { totals.Failed, totals.FailedAt = totals.Failed+1, max(totals.FailedAt, begun) })
			}
		}()
	}
}

func main() {
	config := v3.Config{Endpoints: strings.Split(os.Args[2], ","), Logger: zap.NewNop()}
	for _, folder := range os.Args[3:] {
		files := transport.TLSInfo{TrustedCAFile: folder + "/ca.crt", CertFile: folder + "/tls.crt", KeyFile: folder + "/tls.key"}
		config.TLS = must(files.ClientConfig())
	}
	watchedAt := make([]float64, must(strconv.Atoi(os.Args[1])))
	for number := range watchedAt {
		go run(must(v3.New(config)), fmt.Sprint("/orders/go/", number), &watchedAt[number])
	}
	for range time.Tick(time.Second) {
		locked(func() {
			totals.WatchedAt = slices.Min(watchedAt)
			json.NewEncoder(os.Stdout).Encode(totals)
		})
	}
}
