// Surroundings runs one scenario on kvnode or etcd, in its own network and mount namespaces. It prints each
// figure as a line with a name, a tab and a number. ../surroundings.py makes the table.
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	ms       = time.Millisecond
	second   = time.Second
	roleName = "SURROUNDINGS_ROLE"
)

var scenarios = map[string]func(){
	"cold":   coldCache,
	"large":  largerThanMemory,
	"storm":  storm,
	"filled": filledQuota,
	"lists":  listsInFullMemory,
}

var (
	logs      = flag.String("logs", "", "keep the members' logs in this folder")
	timeLimit = flag.Duration("time-limit", 225*second, "give up after this time")
	server    []string // the command to measure
	folder    string   // a tmpfs that only this run sees

	undoLock sync.Mutex
	undos    []func()
)

func main() {
	if os.Getenv(roleName) == "disk" {
		serveDisk()
		return
	}
	flag.Parse()
	scenario := scenarios[flag.Arg(0)]
	if scenario == nil || flag.NArg() < 2 {
		fmt.Println("usage: surroundings [FLAGS] SCENARIO COMMAND...; the scenarios are", slices.Sorted(maps.Keys(scenarios)))
		os.Exit(2)
	}
	if os.Getenv(roleName) == "" {
		enterNamespaces()
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	signal.Ignore(syscall.SIGPIPE)
	go func() { check(fmt.Errorf("%v", <-signals)) }()
	time.AfterFunc(*timeLimit, func() { check(fmt.Errorf("out of time")) })

	server = flag.Args()[1:]
	folder = must(os.MkdirTemp("", "surroundings"))
	atExit(func() { syscall.Unmount(folder, syscall.MNT_DETACH); os.Remove(folder) })
	check(syscall.Mount("tmpfs", folder, "tmpfs", 0, ""))
	run("ip", "link", "set", "lo", "up")
	scenario()
	exit(0)
}

func enterNamespaces() {
	words := append([]string{"unshare", "--net", "--mount", must(os.Executable())}, os.Args[1:]...)
	check(syscall.Exec(must(exec.LookPath("unshare")), words, append(os.Environ(), roleName+"=rig")))
}

func report[T int | int64 | uint64 | float64](name string, figure T) {
	fmt.Printf("%s\t%v\n", name, figure)
}

func atExit(undo func()) {
	undoLock.Lock()
	defer undoLock.Unlock()
	undos = append(undos, undo)
}

func exit(status int) {
	undoLock.Lock()
	for _, undo := range slices.Backward(undos) {
		undo()
	}
	os.Exit(status)
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "surroundings:", err)
		exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func run(words ...string) {
	if output, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		check(fmt.Errorf("%v: %w: %s", words, err, output))
	}
}

func set(path string, value any) { check(os.WriteFile(path, fmt.Append(nil, value), 0o600)) }

// sleepUntil is more exact than Go's timers, which round up to a millisecond.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		span := syscall.NsecToTimespec(int64(left))
		syscall.Nanosleep(&span, nil)
	}
}
