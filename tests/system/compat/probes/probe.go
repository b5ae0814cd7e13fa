// Clients from tenant.go's connect(). kvtest.compat.probes describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var mode, keys, pause = os.Args[1], os.Args[2], must(time.ParseDuration(os.Args[3] + "ms"))
var forever = context.Background()

func say(number int, event ...any) {
	fmt.Printf("@ %d %d %s", time.Now().UnixMilli(), number, fmt.Sprintln(event...))
}

func connectTo(member string) *clientv3.Client {
	for {
		kv := connect()
		if answer, err := kv.Get(forever, keys); err == nil && (member == "any" || member == fmt.Sprint(answer.Header.MemberId)) {
			return kv
		}
		kv.Close()
	}
}

func watch(kv *clientv3.Client, number int) {
	for batch := range kv.Watch(forever, keys+"0/", clientv3.WithPrefix()) {
		for range batch.Events {
			say(number, "ok")
		}
	}
}

func send(kv *clientv3.Client, number int) {
	renewals := must(kv.KeepAlive(forever, must(kv.Grant(forever, 30)).ID))
	go func() {
		for range renewals {
		}
		say(number, "lost")
	}()
	time.Sleep(rand.N(pause))
	for count := 0; ; count++ {
		limit, cancel := context.WithTimeout(forever, 5*time.Second)
		if _, err := kv.Put(limit, fmt.Sprint(keys, number, "/", count), "v"); err == nil {
			say(number, "ok", count)
		} else {
			say(number, "failed", err)
		}
		cancel()
		time.Sleep(pause)
	}
}

func main() {
	run := send
	if mode == "watch" {
		run = watch
	}
	for number, member := range os.Args[4:] {
		go run(connectTo(member), number)
	}
	select {}
}
