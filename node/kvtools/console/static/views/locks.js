// Locks and elections: who holds each, and who waits.
import { useCall } from "../api.js";
import { label, link, number } from "../format.js";
import { Card, LeaseLink, Table } from "../parts/controls.js";
import { Empty, Notice, Result } from "../parts/states.js";
import { html } from "../preact.js";

const Place = ({ name, place, position }) => html`
  <tr class=${position ? "continued" : ""}>
    <td class="wraps">${!position && html`<a class="mono" href=${link("keys", `${name}/`)}>${label(name) || "/"}</a>`}</td>
    <td><span class="badge ${position ? "" : "good"}">${position ? `waiter ${position}` : "holder"}</span></td>
    <td><${LeaseLink} id=${place.lease} /></td>
    <td class="mono wraps">${label(place.value) || null}</td>
    <td class="number">${number(place.since)}</td>
  </tr>`;

export function Locks() {
  const call = useCall("locks", {}, { keeps: true, everyMs: 1000 });
  const body = ({ locks, is_cut }) => html`
    ${is_cut && html`<${Notice}>There are too many locks or waiters to show all.<//>`}
    ${locks.length > 0 && html`
      <${Table} columns=${["Name", "Place", "Lease", "Value", "Since revision "]}>
        ${locks.map(({ name, queue }) => queue.map((place, position) => html`
          <${Place} key=${place.key} name=${name} place=${place} position=${position} />`))}
      <//>`}
    ${!locks.length && !is_cut && html`
      <${Empty} icon="locks" title="Nobody holds a lock">Take one with <code>kvctl lock NAME</code>.<//>`}`;
  return html`<${Card} title="Locks and elections"><${Result} call=${call}>${body}<//><//>`;
}
