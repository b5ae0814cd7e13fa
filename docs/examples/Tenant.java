// Follows settings and holds a lock, with a KVUser's Secret. Without one, it uses `kvctl dev`.
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.grpc.util.AdvancedTlsX509KeyManager;
import io.grpc.util.AdvancedTlsX509TrustManager;
import java.io.File;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;

public class Tenant {
  static final String SECRET = System.getenv().getOrDefault("KVCLUSTER_CREDENTIALS", "/etc/kvcluster/client");

  static Client connect() throws Exception {
    // Without pings, the client waits for a lost node.
    var builder = Client.builder().keepaliveTime(Duration.ofSeconds(10)).keepaliveTimeout(Duration.ofSeconds(5));
    if (!new File(SECRET).exists()) {
      return builder.endpoints(System.getenv().getOrDefault("KVCTL_ENDPOINTS", "http://127.0.0.1:2379")).build();
    }
    // These read the files every minute, because the operator renews them.
    var timer = Executors.newSingleThreadScheduledExecutor();
    var identity = new AdvancedTlsX509KeyManager();
    identity.updateIdentityCredentials(new File(SECRET, "tls.crt"), new File(SECRET, "tls.key"), 60, SECONDS, timer);
    var trust = AdvancedTlsX509TrustManager.newBuilder().build();
    trust.updateTrustCredentials(new File(SECRET, "ca.crt"), 60, SECONDS, timer);

    var endpoint = URI.create(Files.readString(Path.of(SECRET, "endpoints")));
    return builder.endpoints(endpoint).authority(endpoint.getAuthority())
        .sslContext(tls -> tls.keyManager(identity).trustManager(trust))
        .namespace(bytes(Files.readString(Path.of(SECRET, "KVCLUSTER_PREFIX"))))
        .build();
  }

  public static void main(String[] args) throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    var kv = connect();
    long revision = kv.getKVClient().get(bytes("settings/")).get().getHeader().getRevision();
    kv.getWatchClient().watch(
        bytes("settings/"),
        WatchOption.builder().isPrefix(true).withRevision(revision + 1).withProgressNotify(true).build(),
        batch -> batch.getEvents().forEach(
            event -> System.out.println(event.getKeyValue().getKey() + " = " + event.getKeyValue().getValue())),
        error -> System.err.println("watch: " + error), // jetcd also reports the errors after which it reconnects
        () -> fail("the watch has ended"));

    long lease = kv.getLeaseClient().grant(60).get().getID();
    var renewals = new Semaphore(0);
    kv.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>observer(answer -> renewals.release()));
    kv.getLockClient().lock(bytes("locks/java"), lease).get();
    System.out.println("locked");
    while (renewals.tryAcquire(60, SECONDS)) {
      renewals.drainPermits();
    }
    fail("the lock is lost");
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  static void fail(Object reason) {
    System.err.println(reason);
    System.exit(1);
  }
}
