// Follows settings and holds a lock, with the settings for production. docs/guides/languages.md explains them.
//
//   KVCTL_ENDPOINTS=127.0.0.1:2379 node tenant.mjs
import { subscribe } from "node:diagnostics_channel";
import { lookup } from "node:dns/promises";
import { existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import { ConstantBackoff, noop } from "cockatiel";
import { Etcd3, isRecoverableError } from "etcd3";

const TTL_MS = 60_000;
const MARGIN_MS = 5000;
const secret = process.env.KVCLUSTER_CREDENTIALS ?? "/etc/kvcluster/client";
const read = (name) => readFileSync(`${secret}/${name}`, "utf8");

async function main() {
  const kv = await connect();
  const watch = await kv.watch().prefix("settings/").create();
  watch.on("put", ({ key, value }) => console.log(`${key} = ${value}`)).on("error", fail);
  resumeAfterLastChange(watch);

  // kv.lock() neither waits nor reports a loss, so this takes the same key with a lease of its own.
  const lease = await keptLease(kv);
  while (!(await tryLock(kv, "locks/node", lease))) await sleep(1000);
  console.log("locked"); // do the work here
}

// By itself, etcd3 skips changes if its connection breaks again while it catches up.
function resumeAfterLastChange(watch) {
  let next = BigInt(watch.request.start_revision);
  watch.on("data", ({ events, header }) => (next = BigInt(events.at(-1)?.kv.mod_revision ?? header.revision) + 1n));
  watch.on("connecting", (request) => (request.start_revision = String(next)));
}

async function tryLock(kv, key, lease) {
  try {
    const claim = kv.if(key, "Create", "==", 0).then(kv.put(key).value("").lease(lease));
    const { succeeded, responses } = await claim.else(kv.get(key)).commit();
    // An earlier attempt may have succeeded without an answer.
    return succeeded || responses[0].response_range.kvs[0].lease === lease;
  } catch (error) {
    if (!isRecoverableError(error)) throw error;
    console.error(`lock: ${error.message}`);
    return false;
  }
}

// Ends the program before its lease can expire. Without a connection, etcd3 reports "lost" only after twice the TTL.
function keptLease(kv) {
  let renewed = performance.now();
  const lease = kv.lease(TTL_MS / 1000, { autoKeepAlive: false }).on("lost", fail);
  setInterval(() => {
    const sent = performance.now();
    lease.keepaliveOnce().then(
      () => (renewed = Math.max(renewed, sent)),
      (error) => console.error(`lease: ${error.message}`),
    );
  }, TTL_MS / 6);
  setInterval(() => performance.now() - renewed > TTL_MS - MARGIN_MS && fail("the lock is lost"), 1000);
  return lease.grant();
}

async function connect() {
  const service = existsSync(secret) ? read("endpoints") : "";
  const endpoints = process.env.KVCTL_ENDPOINTS || service || "127.0.0.1:2379";
  const hosts = endpoints.replaceAll(/https?:\/\//g, "").split(",");
  let prefix = process.env.KVCLUSTER_PREFIX;
  let credentials = endpoints.startsWith("https:") ? grpc.credentials.createSsl() : grpc.credentials.createInsecure();
  if (service.endsWith(endpoints)) { // the Secret is for this cluster
    const files = new grpc.experimental.FileWatcherCertificateProvider({
      caCertificateFile: `${secret}/ca.crt`,
      certificateFile: `${secret}/tls.crt`,
      privateKeyFile: `${secret}/tls.key`,
      refreshIntervalMs: 60_000, // the operator renews them
    });
    credentials = grpc.experimental.createCertificateProviderChannelCredentials(files, files);
    prefix ??= read("KVCLUSTER_PREFIX");
  }
  const target = hosts.length === 1 ? hosts[0] : `ipv4:${(await Promise.all(hosts.map(resolve))).flat()}`;
  const client = new grpc.Client(target, credentials, {
    "grpc.keepalive_time_ms": 6000, // without these two, the client waits 15 minutes for a lost node
    "grpc.keepalive_timeout_ms": 5000,
    "grpc.initial_reconnect_backoff_ms": 250,
    "grpc.max_reconnect_backoff_ms": 5000, // by default, two minutes
  });
  // etcd3 closes its channels after each failure. This one must stay, because it remembers the Service's address.
  // A lost node may take a DNS server with it.
  const channelOverride = Object.assign(client.getChannel(), { close() {} });
  const callInvocationTransformer = (call) => {
    call.metadata.setOptions({ waitForReady: true }); // a failed dial fails no call
    return call;
  };
  return new Etcd3({
    hosts: hosts[0],
    grpcOptions: { channelOverride, callInvocationTransformer },
    defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 30_000 }),
    // By default, etcd3 sends a failed write again, and refuses all calls for 5 s after three failures.
    faultHandling: { global: leaveLostNodes(client, hosts), host: () => noop, watchBackoff: new ConstantBackoff(500) },
  }).namespace(prefix ?? "");
}

// grpc-js limits neither a dial nor the wait for TCP, so this closes silent sockets to the members' port.
function leaveLostNodes(client, hosts) {
  const sockets = new Set();
  subscribe("net.client.socket", ({ socket }) =>
    socket.once("connectionAttempt", (_, port) => {
      if (!hosts.some((host) => host.endsWith(`:${port}`))) return;
      sockets.add(socket.on("close", () => sockets.delete(socket)));
      // setImmediate lets a busy program first notice that it is connected.
      setTimeout(setImmediate, 1000, () => socket.connecting && socket.destroy());
    }),
  );
  // A call may be slow for good reasons, but a member answers a health check at once.
  let isChecking = false;
  function check() {
    if (isChecking || client.getChannel().getConnectivityState(false) !== grpc.connectivityState.READY) return;
    isChecking = true;
    const before = [...sockets].map((socket) => [socket, socket.bytesRead]);
    const closeSilent = () => before.forEach(([socket, bytes]) => socket.bytesRead === bytes && socket.destroy());
    const limit = { deadline: Date.now() + 3500 };
    client.makeUnaryRequest("/grpc.health.v1.Health/Check", Buffer.from, String, "", limit, (error) => {
      isChecking = false;
      if (error?.code === grpc.status.DEADLINE_EXCEEDED) setImmediate(closeSilent);
    });
  }
  return {
    execute(call) {
      const slow = setInterval(check, 500);
      return call().finally(() => clearInterval(slow));
    },
  };
}

// grpc-js takes one name, or several addresses.
function resolve(host) {
  const [name, port] = host.split(":");
  return lookup(name, 4).then(({ address }) => `${address}:${port}`, () => []);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

await main();
