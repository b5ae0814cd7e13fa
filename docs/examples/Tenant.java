// Follows settings and holds a lock, with the settings for production. docs/guides/languages.md explains them.
//
//   KVCTL_ENDPOINTS=127.0.0.1:2379 java -cp 'target/dependency/*' Tenant.java
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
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
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.atomic.AtomicLong;

public class Tenant {
  static final long TTL = 60, MARGIN = 5; // seconds
  static final String SECRET = System.getenv().getOrDefault("KVCLUSTER_CREDENTIALS", "/etc/kvcluster/client");
  static final ScheduledExecutorService TIMER = Executors.newScheduledThreadPool(3);

  public static void main(String[] args) throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    var kv = connect();
    var seen = new AtomicLong(kv.getKVClient().get(bytes("settings/")).get().getHeader().getRevision());
    TIMER.scheduleWithFixedDelay(() -> watchUntilCut(kv, seen), 0, 250, MILLISECONDS);

    long lease = keptLease(kv);
    while (!lock(kv, lease)) {
      SECONDS.sleep(1);
    }
    System.out.println("locked");
    Thread.currentThread().join(); // do the work here
  }

  // jetcd would resume by itself, but it skips changes if its connection breaks again while it catches up.
  static void watchUntilCut(Client kv, AtomicLong seen) {
    var end = new CompletableFuture<Object>();
    var watch = kv.getWatchClient().watch(
        bytes("settings/"),
        // Progress keeps a quiet watch's revision fresh. Otherwise it is compacted when the watch reconnects.
        WatchOption.builder().isPrefix(true).withRevision(seen.get() + 1).withProgressNotify(true).build(),
        batch -> {
          for (var event : batch.getEvents()) {
            System.out.println(event.getKeyValue().getKey() + " = " + event.getKeyValue().getValue());
            seen.set(event.getKeyValue().getModRevision());
          }
          if (batch.isProgressNotify()) {
            seen.accumulateAndGet(batch.getHeader().getRevision(), Math::max);
          }
        },
        end::complete,
        () -> end.complete("closed by the member"));
    System.err.println("watch: " + end.join());
    var passing = Set.of(ErrorCode.UNAVAILABLE, ErrorCode.INTERNAL);
    if (!(end.join() instanceof EtcdException error && passing.contains(error.getErrorCode()))) {
      fail("the watch has ended");
    }
    watch.close();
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
        // Unlike endpoints(), "dns" keeps its last answer. A lost node may take a DNS server with it.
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
    Runtime.getRuntime().halt(1); // System.exit lets the work go on until all shutdown hooks have ended
  }
}
