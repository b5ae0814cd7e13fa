// Follows settings and holds a lock, with the settings for production. docs/guides/languages.md explains them.
//
//   KVCTL_ENDPOINTS=127.0.0.1:2379 java -cp 'target/dependency/*' Tenant.java
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.util.AdvancedTlsX509KeyManager;
import io.grpc.util.AdvancedTlsX509TrustManager;
import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.atomic.AtomicLong;

public class Tenant {
  static final long TTL = 60, MARGIN = 5; // seconds
  static final String SECRET = System.getenv().getOrDefault("KVCLUSTER_CREDENTIALS", "/etc/kvcluster/client");
  static final ScheduledExecutorService TIMER = Executors.newScheduledThreadPool(2);

  public static void main(String[] args) throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    var kv = connect();
    long revision = kv.getKVClient().get(bytes("settings/")).get().getHeader().getRevision();
    kv.getWatchClient().watch(
        bytes("settings/"),
        // Progress keeps a quiet watch's revision fresh. Otherwise it is compacted when the watch reconnects.
        WatchOption.builder().isPrefix(true).withRevision(revision + 1).withProgressNotify(true).build(),
        batch -> batch.getEvents().forEach(
            event -> System.out.println(event.getKeyValue().getKey() + " = " + event.getKeyValue().getValue())),
        error -> System.err.println("watch: " + error), // jetcd also reports the errors after which it reconnects
        () -> fail("the watch has ended"));

    long lease = keptLease(kv);
    while (!lock(kv, lease)) {
      SECONDS.sleep(1);
    }
    System.out.println("locked");
    Thread.currentThread().join(); // do the work here
  }

  // Waiting can fail in a rollout. Another attempt is safe, because the key is named after the lease.
  static boolean lock(Client kv, long lease) throws InterruptedException {
    try {
      kv.getLockClient().lock(bytes("locks/java"), lease).get();
      return true;
    } catch (ExecutionException error) {
      System.err.println("lock: " + error.getCause());
      return false;
    }
  }

  // Ends the program before its lease can expire. keepAlive() may report that after the lock has passed on.
  static long keptLease(Client kv) throws Exception {
    var renewed = new AtomicLong(System.nanoTime());
    long lease = kv.getLeaseClient().grant(TTL).get().getID();
    TIMER.scheduleWithFixedDelay(() -> {
      long sent = System.nanoTime();
      kv.getLeaseClient().keepAliveOnce(lease).whenComplete((answer, error) -> {
        if (error == null) {
          renewed.accumulateAndGet(sent, Math::max);
        } else if (error.getCause() instanceof EtcdException cause && cause.getErrorCode() == ErrorCode.NOT_FOUND) {
          fail("the lock is lost");
        }
      });
    }, 0, TTL / 6, SECONDS);
    TIMER.scheduleWithFixedDelay(() -> {
      if (System.nanoTime() - renewed.get() > SECONDS.toNanos(TTL - MARGIN)) {
        fail("the lock is lost");
      }
    }, 0, 1, SECONDS);
    return lease;
  }

  static Client connect() throws Exception {
    var service = new File(SECRET).exists() ? Files.readString(Path.of(SECRET, "endpoints")) : "";
    var endpoints = System.getenv().getOrDefault("KVCTL_ENDPOINTS", service.isEmpty() ? "127.0.0.1:2379" : service);
    var hosts = endpoints.replaceAll("https?://", "");
    var builder = Client.builder()
        // Unlike endpoints(), "dns" keeps its last answer. A lost node may take a name server with it.
        .target((hosts.contains(",") ? "ip:///" : "dns:///") + hosts)
        .keepaliveTime(Duration.ofSeconds(10)) // without these two, the client waits 40 s for a lost node
        .keepaliveTimeout(Duration.ofSeconds(3))
        .connectTimeout(Duration.ofSeconds(1)); // a Service sends some connections to that node for a while
    var prefix = System.getenv("KVCLUSTER_PREFIX");
    if (service.endsWith(endpoints)) { // the Secret is for this cluster
      // These read the files every minute, because the operator renews them.
      var identity = new AdvancedTlsX509KeyManager();
      identity.updateIdentityCredentials(new File(SECRET, "tls.crt"), new File(SECRET, "tls.key"), 60, SECONDS, TIMER);
      var trust = AdvancedTlsX509TrustManager.newBuilder().build();
      trust.updateTrustCredentials(new File(SECRET, "ca.crt"), 60, SECONDS, TIMER);
      builder.sslContext(tls -> tls.keyManager(identity).trustManager(trust));
      prefix = prefix != null ? prefix : Files.readString(Path.of(SECRET, "KVCLUSTER_PREFIX"));
    } else if (endpoints.startsWith("https:")) {
      builder.sslContext(tls -> {});
    }
    return builder.namespace(bytes(prefix != null ? prefix : "")).build();
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  static void fail(Object reason) {
    System.err.println(reason);
    System.exit(1);
  }
}
