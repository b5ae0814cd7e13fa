// Calls to the console's server, all over one WebSocket.  calls.py describes the messages.
import { useEffect, useLayoutEffect, useState } from "./preact.js";

const RETRY_MS = 2000;
const LOST = "the connection to kvctl ui is lost";

const running = new Map();
const listeners = new Set();
let socket;
let lastId = 0;
// `count` grows with each connection and each change of permissions, which starts the page's calls again.
// `writes` grows with each of this page's own writes.
let connection = { count: 0, isLost: false, writes: 0 };

function announce(changed) {
  connection = { ...connection, ...changed };
  listeners.forEach((listener) => listener(connection));
}

export const noteWrite = () => announce({ writes: connection.writes + 1 });

export const repeatCalls = () => announce({ count: connection.count + 1 });

export function connect() {
  socket = new WebSocket(`ws://${location.host}/api${location.search}`);
  socket.onopen = () => announce({ count: connection.count + 1, isLost: false });
  socket.onmessage = (event) => {
    const message = JSON.parse(event.data);
    const handle = running.get(message.id);
    if (!message.answer) running.delete(message.id);
    handle?.(message);
  };
  socket.onclose = () => {
    running.forEach((handle) => handle({ error: LOST, is_maybe_applied: true }));
    running.clear();
    announce({ isLost: true });
    setTimeout(connect, RETRY_MS);
  };
}

export function useConnection() {
  const [state, setState] = useState(connection);
  useLayoutEffect(() => {
    listeners.add(setState);
    setState(connection);
    return () => listeners.delete(setState);
  }, []);
  return state;
}

/** Starts a call, and returns a function that stops it. */
function start(call, args, handle) {
  const id = ++lastId;
  if (socket.readyState === WebSocket.OPEN) {
    running.set(id, handle);
    socket.send(JSON.stringify({ id, call, args }));
  } else {
    handle({ error: LOST });
  }
  return () => running.delete(id) && socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify({ id }));
}

/** Returns the only answer of a call. */
export function ask(call, args) {
  return new Promise((resolve, reject) => {
    start(call, args, ({ answer, error, is_maybe_applied }) => {
      if (error) reject(Object.assign(new Error(error), { isMaybeApplied: is_maybe_applied }));
      if (answer) resolve(answer);
    });
  });
}

/**
 * Runs a call while the component is shown, and again when `args` change.  With `args` null, it doesn't run.
 *
 * - `reduce` folds the answers into `data`.  By default, the latest counts.
 * - With `keeps`, a running call is finished first, and `data` stays until the next call has ended.  After an
 *   error it stays only if `args` are the same.  Otherwise one version's value would be shown as another's.
 * - With `everyMs`, the call is repeated after that pause, or after a longer one if it is slow.
 */
export function useCall(call, args = {}, { reduce = (_, answer) => answer, keeps = false, everyMs = 0 } = {}) {
  const { count } = useConnection();
  const [round, setRound] = useState(0);
  const [state, setState] = useState({ isRunning: args !== null });
  const latest = JSON.stringify([args, round, count]);
  const wanted = keeps && state.isRunning && state.request ? state.request : latest;

  useLayoutEffect(() => {
    const [sent] = JSON.parse(wanted);
    if (sent === null) return setState({ isRunning: false });
    const begun = performance.now();
    const shown = keeps ? state.data : undefined;
    const isRepeated = state.request && JSON.stringify(JSON.parse(state.request)[0]) === JSON.stringify(sent);
    let data;
    const update = (changed) => setState({ request: wanted, data: shown ?? data, stop, ...changed });
    let cancel;
    const stop = () => cancel() && update({ isStopped: true });
    update({ isRunning: true });
    cancel = start(call, sent, ({ answer, error }) => {
      const tookMs = performance.now() - begun;
      if (answer) data = reduce(data, answer);
      update(answer ? { isRunning: true } : error && isRepeated ? { error, tookMs } : { data, error, tookMs });
    });
    return cancel;
  }, [wanted]);

  const again = () => setRound((number) => number + 1);
  useEffect(() => {
    if (!everyMs || state.tookMs === undefined) return;
    const timer = setTimeout(again, Math.max(everyMs, 10 * state.tookMs));
    return () => clearTimeout(timer);
  }, [everyMs, state]);

  const isCurrent = keeps || state.request === wanted;
  return isCurrent ? { ...state, again } : { isRunning: args !== null, again };
}
