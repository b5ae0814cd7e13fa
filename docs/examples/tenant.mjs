// Follows settings and holds a lock, with a KVUser's Secret. Without one, it uses `kvctl dev`.
import { existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import { Etcd3 } from "etcd3";

const secret = process.env.KVCLUSTER_CREDENTIALS ?? "/etc/kvcluster/client";
const read = (name) => readFileSync(`${secret}/${name}`);

function connect() {
  if (!existsSync(secret)) return new Etcd3({ hosts: process.env.KVCTL_ENDPOINTS ?? "http://127.0.0.1:2379" });
  const grpcOptions = {
    "grpc.keepalive_time_ms": 10_000, // without pings, the client waits for a lost node
    "grpc.keepalive_timeout_ms": 5_000,
    // etcd3 makes new channels after a failure. They read the files again, because the operator renews them.
    channelFactoryOverride: (address, _, options) =>
      new grpc.Channel(address, grpc.credentials.createSsl(read("ca.crt"), read("tls.key"), read("tls.crt")), options),
  };
  return new Etcd3({ hosts: String(read("endpoints")), grpcOptions }).namespace(read("KVCLUSTER_PREFIX"));
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

const kv = connect();
const watch = await kv.watch().prefix("settings/").create();
watch.on("put", ({ key, value }) => console.log(`${key} = ${value}`)).on("error", fail);

// kv.lock() neither waits nor reports a loss, so this takes the same key with a lease of its own.
const lease = kv.lease(60).on("lost", fail);
const claim = kv.put("locks/node").value("").lease(await lease.grant());
const tryLock = kv.if("locks/node", "Create", "==", 0).then(claim);
while (!(await tryLock.commit()).succeeded) await sleep(1000);
console.log("locked");
