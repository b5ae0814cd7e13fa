// What a view shows while it loads, when it has nothing, and when it fails.
import { number } from "../format.js";
import { html } from "../preact.js";
import { Icon } from "./icons.js";

export const Loading = () => html`<p class="loading" role="status"><span class="spinner" />Loading…</p>`;

export const Empty = ({ icon, title, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><strong>${title}</strong><p>${children}</p></div>`;

export const Notice = ({ level = "", action, children }) => html`
  <div class="notice ${level}" role=${level === "bad" ? "alert" : undefined}><span>${children}</span>${action}</div>`;

export const ConfinedNotice = ({ session }) =>
  session.is_confined && html`<${Notice}>This covers only the keys that you may read.<//>`;

export const Failure = ({ call }) =>
  call.error && html`
    <${Notice} level="bad" action=${html`<button onClick=${call.again}>Try again</button>`}>${call.error}<//>`;

/** Shows a call's error, and passes its data to `children` as soon as there is some. */
export const Result = ({ call, children }) => html`
  <${Failure} call=${call} />
  ${call.data ? children(call.data) : call.isRunning && html`<${Loading} />`}`;

export const Meter = ({ share, level = "" }) => html`
  <span class="meter ${level}" aria-hidden="true"><span style=${{ width: `${Math.min(share, 1) * 100}%` }} /></span>`;

/** The progress of a call that reads many keys, with a button to stop it. */
export function Progress({ call }) {
  const { scanned = 0, total = 0 } = call.data ?? {};
  if (call.isStopped) {
    const again = html`<button onClick=${call.again}>Start again</button>`;
    return html`<${Notice} action=${again}>Stopped after ${number(scanned)} of ${number(total)} keys.<//>`;
  }
  return call.isRunning && html`
    <div class="progress">
      <${Meter} share=${total && scanned / total} />
      <span>${call.data ? `${number(scanned)} of ${number(total)} keys` : "Counting…"}</span>
      <button onClick=${call.stop}>Stop</button>
    </div>`;
}
