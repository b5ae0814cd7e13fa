package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

type member struct {
	*etcd.Client
	name, url, path string
	flags, cgroups  []string
	tls             *tls.Config
	process         *exec.Cmd
	ended           chan struct{}
}

type cluster []*member

// newCluster prepares members that reach each other on peerHost. Their data is in memory, unless a disk is
// mounted on their path.
func newCluster(size int, withTLS bool) (members cluster) {
	scheme, common := "http", []string{"--quota-backend-bytes=4000000000"}
	var trust *tls.Config
	if withTLS {
		cert, key := folder+"/cert.pem", folder+"/key.pem"
		run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=member",
			"-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key)
		scheme, trust = "https", &tls.Config{RootCAs: x509.NewCertPool()}
		trust.RootCAs.AppendCertsFromPEM(must(os.ReadFile(cert)))
		common = append(common, "--cert-file="+cert, "--key-file="+key, "--peer-cert-file="+cert, "--peer-key-file="+key,
			"--peer-trusted-ca-file="+cert, "--peer-client-cert-auth")
	}
	url := func(host string, port int) string { return fmt.Sprintf("%s://%s:%d", scheme, host, port) }
	var founders []string
	for i := range size {
		founders = append(founders, fmt.Sprintf("m%d=%s", i, url("127.0.0.1", 2480+i)))
	}
	for i := range size {
		m := &member{name: fmt.Sprint("m", i), url: url("127.0.0.1", 2470+i), tls: trust}
		m.path = folder + "/" + m.name
		check(os.Mkdir(m.path, 0o700))
		m.flags = append([]string{"--name=" + m.name, "--data-dir=" + m.path + "/data",
			"--listen-client-urls=" + m.url, "--advertise-client-urls=" + m.url,
			"--listen-peer-urls=" + url("0.0.0.0", 2480+i), "--initial-advertise-peer-urls=" + url("127.0.0.1", 2480+i),
			"--initial-cluster=" + strings.Join(founders, ",")}, common...)
		m.Client = m.connect("", eager)
		members = append(members, m)
	}
	return members
}

// eager makes a client notice a start at once.
var eager = grpc.WithConnectParams(grpc.ConnectParams{
	Backoff: backoff.Config{BaseDelay: 100 * ms, Multiplier: 1, MaxDelay: 100 * ms}, MinConnectTimeout: 20 * second,
})

// connect opens a connection. A user's password is its name.
func (m *member) connect(user string, options ...grpc.DialOption) *etcd.Client {
	return must(etcd.New(etcd.Config{
		Endpoints: []string{m.url}, TLS: m.tls, Username: user, Password: user, DialOptions: options, Logger: zap.NewNop(),
	}))
}

// confine puts the member's next processes into a new cgroup (version 1) below ours.
func (m *member) confine(controller, setting string, value int) {
	ours := regexp.MustCompile(`[:,]` + controller + `(?:,\w+)*:(.*)`).FindSubmatch(must(os.ReadFile("/proc/self/cgroup")))
	if ours == nil {
		check(fmt.Errorf("this scenario needs the controller %s of cgroup version 1", controller))
	}
	path := must(os.MkdirTemp("/sys/fs/cgroup/"+controller+string(ours[1]), "surroundings"))
	atExit(func() { os.Remove(path) })
	set(path+"/"+controller+"."+setting, value)
	m.cgroups = append(m.cgroups, path)
}

func (m *member) start() {
	script := ""
	for _, path := range m.cgroups {
		script += "echo $$ >'" + path + "/cgroup.procs' && "
	}
	process, ended := exec.Command("sh", slices.Concat([]string{"-c", script + `exec "$0" "$@"`}, server, m.flags)...), make(chan struct{})
	process.Stderr = must(os.OpenFile(cmp.Or(*logs, folder)+"/"+m.name+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	process.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	check(process.Start())
	go func() { process.Wait(); close(ended) }()
	atExit(func() { process.Process.Kill(); <-ended })
	m.process, m.ended = process, ended
}

func (m *member) stop() {
	m.process.Process.Signal(syscall.SIGTERM)
	<-m.ended
}

// until repeats a call until it succeeds. It starts the member again if that has died.
func (m *member) until(try call) {
	for within(2*second, try) != nil {
		select {
		case <-m.ended:
			fmt.Fprintln(os.Stderr, m.name, "has ended:", m.process.ProcessState)
			m.start()
		case <-time.After(100 * ms):
		}
	}
}

func (m *member) awaitReads() { m.until(get(m.Client, "quiet")) }

func (m *member) status() (status *etcd.StatusResponse) {
	m.until(func(ctx context.Context) (err error) { status, err = m.Status(ctx, m.url); return })
	return status
}

func (c cluster) start() {
	for _, m := range c {
		m.start()
	}
	for _, m := range c {
		m.awaitReads()
	}
	c.electFirst()
}

func (c cluster) electFirst() {
	for first := c[0].status(); first.Leader != first.Header.MemberId; first = c[0].status() {
		for _, m := range c[1:] {
			within(3*second, func(ctx context.Context) error { return errorOf(m.MoveLeader(ctx, first.Header.MemberId)) })
		}
		time.Sleep(200 * ms)
	}
}
