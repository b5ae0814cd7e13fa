// Who loads the cluster, what grows, and how full the quotas are.  The server words it, as for `kvctl top`.
import { useCall } from "../api.js";
import { link } from "../format.js";
import { Card, Choice, Table } from "../parts/controls.js";
import { Empty, Meter, Notice, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";

const ORDERS = { cost: "Cost", reads: "Reads", writes: "Writes", bytes: "Bytes", watches: "Watches" };
const LIMITS = { 10: "10 rows", 100: "100 rows" };

// A narrow window writes each column's title into its cells.
const Row = ({ row: { cells: [name, ...figures], prefix, share, level }, titles }) => html`
  <tr>
    <td class="wraps mono">${prefix ? html`<a href=${link("usage", prefix)}>${name}</a>` : name}</td>
    <td><${Meter} share=${share} level=${level} /></td>
    ${figures.map((text, index) => html`
      <td class="number" style=${{ "--title": JSON.stringify(titles[index]) }}>${text || null}</td>`)}
  </tr>`;

const Figures = ({ table: { title, columns: [first, ...titles], rows } }) => html`
  <${Card} title=${title}>
    <${Table} columns=${[first, "Share", ...titles.map((each) => `${each} `)]}>
      ${rows.map((row) => html`<${Row} key=${row.cells[0]} row=${row} titles=${titles} />`)}
    <//>
  <//>`;

function summary({ lines }) {
  const plain = lines.filter(({ level }) => !level).map(({ text }) => text).join(" ");
  return html`
    ${plain && html`<${Notice}>${plain}<//>`}
    ${lines.map(({ level, text }) => level && html`<${Notice} level=${level}>${text}<//>`)}`;
}

export function Load({ session }) {
  const [order, setOrder] = useState("cost");
  const [limit, setLimit] = useState("10");
  const call = useCall("load", { order, limit: Number(limit) });
  const tools = html`
    <span class="tools">
      <${Choice} title="Sort by" options=${ORDERS} value=${order} onChange=${setOrder} />
      <${Choice} title="Rows" options=${LIMITS} value=${limit} onChange=${setLimit} />
    </span>`;
  return html`
    <${Card} title="Who loads my store?" tools=${tools}>
      ${session.is_confined && call.data?.tables.length > 0 && html`
        <${Notice}>This names only you and the prefixes that you may read. Others may cause more load, or grow faster.<//>`}
      <${Result} call=${call}>${summary}<//>
    <//>
    ${call.data?.tables.map((table) => html`<${Figures} key=${table.title} table=${table} />`)}
    ${call.data?.has_no_quotas && html`
      <${Card} title="Quotas">
        <${Empty} icon="load" title="No quota covers your keys">Set one with <code>kvctl quota set</code>.<//>
      <//>`}`;
}
