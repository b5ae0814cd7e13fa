// Follows settings and holds a lock, with a KVUser's Secret. Without one, it uses `kvctl dev`.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

var secret = cmp.Or(os.Getenv("KVCLUSTER_CREDENTIALS"), "/etc/kvcluster/client") + "/"

// renewedTLS reads the files for each connection, because the operator renews them.
type renewedTLS struct {
	credentials.TransportCredentials
}

func (renewedTLS) ClientHandshake(ctx context.Context, host string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	files := transport.TLSInfo{TrustedCAFile: secret + "ca.crt", CertFile: secret + "tls.crt", KeyFile: secret + "tls.key"}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, nil, err
	}
	return credentials.NewTLS(config).ClientHandshake(ctx, host, conn)
}

func connect() *clientv3.Client {
	config := clientv3.Config{
		Endpoints:            []string{cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "http://127.0.0.1:2379")},
		DialKeepAliveTime:    10 * time.Second, // without pings, the client waits for a lost node
		DialKeepAliveTimeout: 5 * time.Second,
	}
	if _, err := os.Stat(secret); err != nil {
		return must(clientv3.New(config))
	}
	config.Endpoints = []string{string(must(os.ReadFile(secret + "endpoints")))}
	config.DialOptions = []grpc.DialOption{grpc.WithTransportCredentials(renewedTLS{credentials.NewTLS(nil)})}
	kv, prefix := must(clientv3.New(config)), string(must(os.ReadFile(secret+"KVCLUSTER_PREFIX")))
	kv.KV = namespace.NewKV(kv.KV, prefix)
	kv.Watcher = namespace.NewWatcher(kv.Watcher, prefix)
	kv.Lease = namespace.NewLease(kv.Lease, prefix)
	return kv
}

func main() {
	kv, ctx := connect(), context.Background()
	changes := kv.Watch(ctx, "settings/", clientv3.WithPrefix())
	go func() {
		for batch := range changes {
			for _, event := range must(batch.Events, batch.Err()) {
				fmt.Printf("%s = %s\n", event.Kv.Key, event.Kv.Value)
			}
		}
		log.Fatal("the watch has ended")
	}()

	session := must(concurrency.NewSession(kv, concurrency.WithTTL(60)))
	if err := concurrency.NewMutex(session, "locks/go").Lock(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("locked")
	<-session.Done()
	log.Fatal("the lock is lost")
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
