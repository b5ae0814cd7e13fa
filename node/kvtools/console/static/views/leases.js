// Leases, with countdowns that run between two answers.
import { useCall } from "../api.js";
import { counted, duration, number } from "../format.js";
import { Card, KeyLink, Table } from "../parts/controls.js";
import { Icon } from "../parts/icons.js";
import { Empty, Meter, Notice, Result } from "../parts/states.js";
import { html, useEffect, useState } from "../preact.js";

const OPTIONS = { keeps: true, everyMs: 2000, reduce: (_, answer) => ({ ...answer, readAt: performance.now() }) };

function Countdown({ lease, readAt }) {
  const [, redraw] = useState();
  useEffect(() => {
    const timer = setInterval(() => redraw({}), 250);
    return () => clearInterval(timer);
  }, []);
  const left = Math.max(lease.left_s - (performance.now() - readAt) / 1000, 0);
  const share = left / lease.granted_s;
  return html`
    <span class="beside">
      <${Meter} share=${share} level=${share < 0.2 ? "warning" : ""} /><span role="timer">${duration(Math.ceil(left))}</span>
    </span>`;
}

export function TimeLeft({ id }) {
  const { data, error } = useCall("time_left", { lease: id }, OPTIONS);
  return error ? html`<span title=${error}>Unknown</span>` : data ? html`<${Countdown} lease=${data} readAt=${data.readAt} />` : "…";
}

function AttachedKeys({ lease: { id, keys, count }, isChosen, onChoose }) {
  if (!count) return html`<span class="faint">${count === null ? "Can't be listed" : "None"}</span>`;
  const more = `and ${number(count - keys.length)} more`;
  return html`
    ${keys.map((key) => html`<div><${KeyLink} name=${key} /></div>`)}
    ${count > keys.length && (isChosen
      ? html`<span class="faint">${more}, which <code>kvctl lease timetolive --keys ${id}</code> lists</span>`
      : html`<button onClick=${onChoose}>${more}</button>`)}`;
}

export function Leases({ route }) {
  const [wanted, setWanted] = useState({ text: route.key, page: 0 });
  useEffect(() => setWanted({ text: route.key, page: 0 }), [route.key]);
  const call = useCall("leases", wanted, OPTIONS);
  const tools = html`
    <label class="field">
      <${Icon} name="search" />
      <input type="search" aria-label="Lease ID" placeholder="Lease ID" value=${wanted.text}
        onInput=${(event) => setWanted({ text: event.target.value, page: 0 })} />
    </label>`;

  const body = ({ leases, total, page, pages, readAt, is_own }) => {
    if (!total && is_own) return html`<${Empty} icon="leases" title="None of your keys has ${wanted.text ? "this" : "a"} lease" />`;
    if (!total) {
      return wanted.text
        ? html`<${Empty} icon="leases" title="No such lease">It may have expired.<//>`
        : html`<${Empty} icon="leases" title="No leases">Grant one with <code>kvctl lease grant 60</code>.<//>`;
    }
    const turn = (step) => () => setWanted({ ...wanted, page: page + step });
    return html`
      <${Table} columns=${["ID", "Time left", "Granted ", "Keys"]}>
        ${leases.map((lease) => html`
          <tr key=${lease.id}>
            <td class="mono">${lease.id}</td>
            <td class="share"><${Countdown} lease=${lease} readAt=${readAt} /></td>
            <td class="number">${duration(lease.granted_s)}</td>
            <td class="wraps"><${AttachedKeys} lease=${lease} isChosen=${wanted.text === lease.id} onChoose=${() => setWanted({ text: lease.id, page: 0 })} /></td>
          </tr>`)}
      <//>
      <footer>
        ${counted(total, "lease")}
        ${pages > 1 && html`
          <span class="tools">
            Page ${page + 1} of ${number(pages)}
            <button disabled=${page === 0} onClick=${turn(-1)}>Previous</button>
            <button disabled=${page === pages - 1} onClick=${turn(1)}>Next</button>
          </span>`}
      </footer>`;
  };
  const scope = call.data?.is_own && html`<${Notice}>This covers only the leases of keys that you may read.<//>`;
  return html`<${Card} title="Leases" tools=${tools}>${scope}<${Result} call=${call}>${body}<//><//>`;
}
