// Clients from Tenant.connect(). kvtest.compat.probes describes the arguments and the output.
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.Client;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;

public class Probe {
  static String prefix;
  static long pause;

  static void say(int number, String event) {
    System.out.println("@ " + System.currentTimeMillis() + " " + number + " " + event);
  }

  static Client connectTo(String member) throws Exception {
    while (true) {
      var kv = Tenant.connect();
      long id = kv.getKVClient().get(Tenant.bytes(prefix)).get().getHeader().getMemberId();
      if (member.equals("any") || member.equals(Long.toUnsignedString(id))) {
        return kv;
      }
      kv.close();
    }
  }

  static Object watch(Client kv, int number) {
    return kv.getWatchClient().watch(Tenant.bytes(prefix + "0/"), WatchOption.builder().isPrefix(true).build(),
        batch -> batch.getEvents().forEach(event -> say(number, "ok")));
  }

  static Object send(Client kv, int number) throws Exception {
    var renewals = Observers.<LeaseKeepAliveResponse>builder()
        .onCompleted(() -> say(number, "lost"))
        .onError(error -> say(number, String.valueOf(error).contains("lease not found") ? "lost" : "reconnects"));
    kv.getLeaseClient().keepAlive(kv.getLeaseClient().grant(30).get().getID(), renewals.build());
    Thread.sleep((long) (Math.random() * pause));
    for (int count = 0; ; count++) {
      try {
        kv.getKVClient().put(Tenant.bytes(prefix + number + "/" + count), Tenant.bytes("v")).get(5, SECONDS);
        say(number, "ok " + count);
      } catch (ExecutionException | TimeoutException error) {
        say(number, "failed " + error);
      }
      Thread.sleep(pause);
    }
  }

  public static void main(String[] args) throws Exception {
    prefix = args[1];
    pause = Long.parseLong(args[2]);
    var threads = Executors.newCachedThreadPool();
    for (int at = 3; at < args.length; at++) {
      var kv = connectTo(args[at]);
      int number = at - 3;
      threads.submit(() -> args[0].equals("send") ? send(kv, number) : watch(kv, number));
    }
    Thread.currentThread().join();
  }
}
