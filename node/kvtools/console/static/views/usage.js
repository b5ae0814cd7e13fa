// What fills the store: the bytes under each entry of a folder, and its largest keys.
import { useCall } from "../api.js";
import { clock, counted, label, link, number, size } from "../format.js";
import { Card, KeyLink, Path, Table } from "../parts/controls.js";
import { ConfinedNotice, Empty, Failure, Meter, Notice, Progress } from "../parts/states.js";
import { html } from "../preact.js";

// Below this, the difference between values and database is not worth a remark.
const NOTABLE_BYTES = 16 << 20;

function Row({ entry, total, children }) {
  const share = entry.size / total;
  return html`
    <tr>
      <td class="wraps">${children}</td>
      <td class="share"><span class="beside"><${Meter} share=${share} /><span>${(100 * share).toFixed(1)} %</span></span></td>
      <td class="number">${size(entry.size)}</td>
      <td class="number">${number(entry.keys)}</td>
      <td class="number">${entry.writes && number(entry.writes)}</td>
    </tr>`;
}

function Entries({ data }) {
  const sum = (field) => data.entries.reduce((total, entry) => total + entry[field], 0);
  const rest = { size: data.size - sum("size"), keys: data.scanned - sum("keys") };
  return html`
    <${Table} columns=${["Prefix", "Share", "Size ", "Keys ", "Writes "]}>
      ${data.entries.map((entry) => html`
        <${Row} entry=${entry} total=${data.size}>
          <a class="mono" href=${link(entry.is_folder ? "usage" : "key", entry.key)}>
            ${label(entry.key.slice(data.key.length) || entry.key)}
          </a>
        <//>`)}
      ${rest.keys > 0 && html`<${Row} entry=${rest} total=${data.size}><span class="faint">All others</span><//>`}
    <//>`;
}

export function Usage({ route, session, overview }) {
  const call = useCall("usage", { key: route.key }, { reduce: (_, answer) => ({ ...answer, readAt: Date.now() / 1000 }) });
  const { data } = call;
  const folder = data?.key ?? route.key;
  const isDone = data && !call.isRunning && !call.isStopped && !call.error;
  const stored = Math.max(0, ...(overview?.members ?? []).map((member) => member.size ?? 0));
  const isMostlyHistory = isDone && !route.key && !session.is_confined && stored > 2 * data.size + NOTABLE_BYTES;
  const tools = html`
    <span class="tools">
      ${folder && html`<a href=${link("usage")}>All keys</a><${Path} name=${folder} view="usage" />`}
      ${data && html`<span class="badge">${size(data.size)} in ${counted(data.scanned, "key")}</span>`}
      ${isDone && html`<span class="faint">As of ${clock(data.readAt)}</span><button onClick=${call.again}>Read again</button>`}
      <a class="button" href=${link("keys", folder)}>Browse</a>
    </span>`;
  return html`
    ${isMostlyHistory && html`
      <${Notice}>
        Current keys and values take ${size(data.size)}, and the database ${size(stored)}.${" "}
        The rest is history, free space and overhead: see <code>kvctl compaction</code> and <code>kvctl defrag</code>.
      <//>`}
    <${Card} title="What fills my store?" tools=${tools}>
      <${ConfinedNotice} session=${session} />
      <${Progress} call=${call} />
      <${Failure} call=${call} />
      ${data?.scanned > 0 && html`<${Entries} data=${data} />`}
      ${isDone && !data.scanned && html`<${Empty} icon="usage" title=${session.is_confined ? "None of your keys is here" : "Nothing is stored here"} />`}
    <//>
    ${data?.scanned > 0 && html`
      <${Card} title="Largest keys">
        <${Table} columns=${["Key", "Size ", "Writes "]}>
          ${data.largest.map((entry) => html`
            <tr>
              <td class="wraps"><${KeyLink} name=${entry.key} /></td>
              <td class="number">${size(entry.size)}</td>
              <td class="number">${number(entry.writes)}</td>
            </tr>`)}
        <//>
      <//>`}`;
}
