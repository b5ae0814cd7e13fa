// Clients from tenant.mjs's connect(). kvtest.compat.probes describes the arguments and the output.
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "./connect.mjs";

const [mode, prefix, pause, ...members] = process.argv.slice(2);
const say = (number, event) => console.log(`@ ${Date.now()} ${number} ${event}`);
EventEmitter.defaultMaxListeners = 0; // each client listens to all sockets

async function connectTo(member) {
  for (;;) {
    const kv = await connect();
    const answer = await kv.get(prefix).exec().catch(console.error);
    if (answer && ["any", answer.header.member_id].includes(member)) return kv;
  }
}

async function watch(kv, number) {
  (await kv.watch().prefix(`${prefix}0/`).create()).on("put", () => say(number, "ok"));
}

async function send(kv, number) {
  await kv.lease(30).on("lost", () => say(number, "lost")).grant();
  await sleep(Math.random() * pause);
  for (let count = 0; ; count++) {
    try {
      await kv.put(`${prefix}${number}/${count}`).value("v").options({ deadline: Date.now() + 5000 });
      say(number, `ok ${count}`);
    } catch (error) {
      say(number, `failed ${error.message}`);
    }
    await sleep(Number(pause));
  }
}

for (const [number, member] of members.entries()) ({ send, watch })[mode](await connectTo(member), number);
