package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var tlsChecks = []check{
	{"tls/server-only", tlsServerOnly},
	{"tls/mutual", tlsMutual},
	{"tls/common-name-is-the-user", tlsCommonName},
}

// reaches returns whether a client with this configuration gets an answer soon.
func (t *T) reaches(config clientv3.Config) error {
	config.DialTimeout = 3 * time.Second
	cli := t.client(config)
	ctx, cancel := context.WithTimeout(t.ctx, 3*time.Second)
	defer cancel()
	_, err := cli.Get(ctx, t.key("a"))
	return err
}

func tlsServerOnly(t *T) {
	server := t.askCluster("tls")
	server.CertFile = ""
	config := configOf(server)
	t.must(t.reaches(config))
	t.cli = t.client(config)
	first := t.put(t.key("a"), "1")
	// The watch may go to a member that has not applied that put yet.
	events := t.watch(t.key("a"), clientv3.WithRev(first+1))
	t.put(t.key("a"), "2")
	t.equal("event", t.nextEvents(events, 1), "PUT a=2")

	config.TLS.RootCAs = nil
	t.is("an authority that is not trusted", t.reaches(config) != nil)
	plain := configOf(cluster{Endpoints: withoutScheme(server.Endpoints)})
	t.is("no TLS", t.reaches(plain) != nil)
}

func withoutScheme(endpoints []string) (bare []string) {
	for _, endpoint := range endpoints {
		bare = append(bare, endpoint[len("https://"):])
	}
	return bare
}

func tlsMutual(t *T) {
	both := t.askCluster("mtls")
	t.must(t.reaches(configOf(both)))
	both.CertFile = ""
	t.is("no certificate", t.reaches(configOf(both)) != nil)
	t.is("no TLS", t.reaches(configOf(cluster{Endpoints: withoutScheme(both.Endpoints)})) != nil)
}

// tlsCommonName checks that the common name of a certificate, "root", is the user, without a password.
func tlsCommonName(t *T) {
	config := configOf(t.askCluster("mtls"))
	// Another member might not know yet that auth is enabled, and accept a call without a user.
	config.Endpoints = config.Endpoints[:1]
	t.cli = t.client(config)
	t.enableAuth()
	defer t.disableAuth()
	_, err := t.cli.Put(t.ctx, t.key("a"), "1")
	t.must(err)
	users, err := t.cli.UserList(t.ctx)
	t.must(err)
	t.equal("users", len(users.Users), 1)
}
