// Program compat checks a cluster of three members with etcd's own Go client.
//
// The first line of input describes the members. The arguments name the checks to run; without arguments, all
// checks run. The argument "list" prints their names. For each check, the program prints "PASS name" or
// "FAIL name: why". With a line "ASK {...}" it asks the test to do something to the members, such as stopping
// one. The next line of input is the answer.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const checkTimeout = 60 * time.Second

type check struct {
	name string
	run  func(t *T)
}

// cluster has the endpoints of a cluster and the files for TLS, which are empty without TLS.
type cluster struct {
	Endpoints []string `json:"endpoints"`
	CAFile    string   `json:"ca_file"`
	CertFile  string   `json:"cert_file"`
	KeyFile   string   `json:"key_file"`
}

// T is the context of a running check.
type T struct {
	name    string
	ctx     context.Context
	cluster cluster
	// cli is shared by all checks.
	cli      *clientv3.Client
	cleanups []func()
}

// failure is the value with which a check panics when it fails.
type failure string

var input = bufio.NewReader(os.Stdin)

func main() {
	checks := map[string]check{}
	var names []string
	for _, group := range [][]check{
		kvChecks, txnChecks, watchChecks, leaseChecks, maintenanceChecks, clusterChecks, recipeChecks,
		wrapperChecks, authChecks, tlsChecks, failoverChecks,
	} {
		for _, c := range group {
			checks[c.name] = c
			names = append(names, c.name)
		}
	}
	if len(os.Args) == 2 && os.Args[1] == "list" {
		fmt.Println(strings.Join(names, "\n"))
		return
	}
	if len(os.Args) > 1 {
		names = os.Args[1:]
	}
	var main cluster
	readLine(&main)
	cli, err := clientv3.New(configOf(main))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer cli.Close()
	for _, name := range names {
		c, known := checks[name]
		if !known {
			fmt.Printf("FAIL %s: no such check\n", name)
			continue
		}
		if why := runCheck(c, main, cli); why != "" {
			fmt.Printf("FAIL %s: %s\n", name, strings.ReplaceAll(why, "\n", " | "))
		} else {
			fmt.Printf("PASS %s\n", name)
		}
	}
}

func runCheck(c check, main cluster, cli *clientv3.Client) (why string) {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	t := &T{name: c.name, ctx: ctx, cluster: main, cli: cli}
	defer func() {
		if reason := recover(); reason != nil {
			failed, isFailure := reason.(failure)
			if !isFailure {
				panic(reason)
			}
			why = string(failed)
		}
	}()
	defer func() {
		for i := len(t.cleanups) - 1; i >= 0; i-- {
			t.cleanups[i]()
		}
	}()
	c.run(t)
	return ""
}

func configOf(c cluster) clientv3.Config {
	config := clientv3.Config{Endpoints: c.Endpoints, DialTimeout: 10 * time.Second, Logger: zap.NewNop()}
	if c.CAFile != "" {
		config.TLS = tlsOf(c)
	}
	return config
}

func tlsOf(c cluster) *tls.Config {
	pool := x509.NewCertPool()
	pem, err := os.ReadFile(c.CAFile)
	if err != nil || !pool.AppendCertsFromPEM(pem) {
		panic(fmt.Sprintf("no authority in %s: %v", c.CAFile, err))
	}
	config := &tls.Config{RootCAs: pool}
	if c.CertFile != "" {
		pair, err := tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
		if err != nil {
			panic(err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config
}

func readLine(into any) {
	line, err := input.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, into)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "no answer: %q: %v\n", line, err)
		os.Exit(1)
	}
}

// ask has the test do something to the members. It decodes the reply into answer, unless answer is nil.
// Only the goroutine of the check may call it.
func (t *T) ask(what string, answer any) {
	request, _ := json.Marshal(map[string]string{"do": what})
	fmt.Printf("ASK %s\n", request)
	var reply struct {
		Error  string          `json:"error"`
		Answer json.RawMessage `json:"answer"`
	}
	readLine(&reply)
	if reply.Error != "" {
		t.fail("%s: %s", what, reply.Error)
	}
	if answer != nil {
		t.must(json.Unmarshal(reply.Answer, answer))
	}
}

// askCluster starts another cluster of the given kind.
func (t *T) askCluster(kind string) cluster {
	var c cluster
	t.ask("cluster "+kind, &c)
	return c
}

func (t *T) cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

// client returns a client for this check, which is closed at its end.
func (t *T) client(config clientv3.Config) *clientv3.Client {
	cli, err := clientv3.New(config)
	t.must(err)
	t.cleanup(func() { cli.Close() })
	return cli
}

// another returns another client of the main cluster.
func (t *T) another() *clientv3.Client { return t.client(configOf(t.cluster)) }

// key returns a key that no other check uses. The same is true of all keys that start with key("").
func (t *T) key(suffix string) string { return t.name + "/" + suffix }

// fail ends the check with an error that names the line of the check.
func (t *T) fail(format string, args ...any) {
	where := ""
	for depth := 1; ; depth++ {
		_, file, line, known := runtime.Caller(depth)
		if !known {
			break
		}
		if file = filepath.Base(file); file != "main.go" {
			where = fmt.Sprintf("%s:%d: ", file, line)
			break
		}
	}
	panic(failure(where + fmt.Sprintf(format, args...)))
}

func (t *T) must(err error) {
	if err != nil {
		t.fail("%T: %v", err, err)
	}
}

func (t *T) is(what string, claim bool) {
	if !claim {
		t.fail("not true: %s", what)
	}
}

func (t *T) equal(what string, got, want any) {
	if integer, ok := asInteger(got); ok {
		if other, ok := asInteger(want); ok && integer == other {
			return
		}
	}
	if !reflect.DeepEqual(got, want) {
		t.fail("%s: %v, not %v", what, got, want)
	}
}

func asInteger(value any) (int64, bool) {
	v := reflect.ValueOf(value)
	switch {
	case v.CanInt():
		return v.Int(), true
	case v.CanUint() && v.Uint() <= math.MaxInt64:
		return int64(v.Uint()), true
	}
	return 0, false
}

// refused checks that err is want, or has the text want if that is a string.
func (t *T) refused(what string, err error, want any) {
	text := fmt.Sprint(want)
	if err == nil || err != want && err.Error() != text {
		t.fail("%s: error %q, not %q", what, fmt.Sprint(err), text)
	}
}

// words joins values of any type with spaces.
func words(values ...any) string { return strings.TrimSuffix(fmt.Sprintln(values...), "\n") }

// alone returns a client of a single member, which has applied everything that this client has written.
func (t *T) alone() *clientv3.Client {
	config := configOf(t.cluster)
	config.Endpoints = config.Endpoints[:1]
	return t.client(config)
}

// eventually waits until claim returns true.
func (t *T) eventually(what string, claim func() bool) {
	for !claim() {
		select {
		case <-t.ctx.Done():
			t.fail("never: %s", what)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// receive returns the next value of a channel. It fails at the deadline of the check.
func receive[V any](t *T, what string, from <-chan V) V {
	select {
	case value, open := <-from:
		if !open {
			t.fail("%s: the channel is closed", what)
		}
		return value
	case <-t.ctx.Done():
		t.fail("%s: nothing arrived in time", what)
	}
	panic("unreachable")
}

// closed waits until a channel is closed and ignores its values.
func closed[V any](t *T, what string, from <-chan V) {
	for {
		select {
		case _, open := <-from:
			if !open {
				return
			}
		case <-t.ctx.Done():
			t.fail("%s: not closed", what)
		}
	}
}

// all runs f count times in parallel. If any run fails, the check fails.
func (t *T) all(count int, f func(t *T, i int)) {
	reasons := make(chan any, count)
	for i := range count {
		go func() {
			defer func() { reasons <- recover() }()
			f(t, i)
		}()
	}
	var first any
	for range count {
		if reason := <-reasons; reason != nil && first == nil {
			first = reason
		}
	}
	if first != nil {
		panic(first)
	}
}

// pause waits before another attempt.
func (t *T) pause() {
	select {
	case <-t.ctx.Done():
		t.fail("the check took too long")
	case <-time.After(100 * time.Millisecond):
	}
}
