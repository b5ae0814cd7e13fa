// Locks and elections: who holds each, and who waits.
import { useCall } from "../api.js";
import { label, link, number } from "../format.js";
import { Card, LeaseLink, Table } from "../parts/controls.js";
import { ConfinedNotice, Empty, Notice, Result } from "../parts/states.js";
import { html } from "../preact.js";

const Place = ({ name, place, position, isWhole }) => html`
  <tr class=${position ? "continued" : ""}>
    <td class="wraps">${!position && html`<a class="mono" href=${link("keys", `${name}/`)}>${label(name) || "/"}</a>`}</td>
    <td>
      ${isWhole
        ? html`<span class="badge ${position ? "" : "good"}">${position ? `waiter ${position}` : "holder"}</span>`
        : html`<span class="badge" title="You may read only a part of this queue.">unknown</span>`}
    </td>
    <td><${LeaseLink} id=${place.lease} /></td>
    <td class="mono wraps">${label(place.value) || null}</td>
    <td class="number">${number(place.since)}</td>
  </tr>`;

export function Locks({ session }) {
  const call = useCall("locks", {}, { keeps: true, everyMs: 1000 });
  const body = ({ locks, is_cut }) => html`
    <${ConfinedNotice} session=${session} />
    ${is_cut && html`<${Notice}>There are too many locks or waiters to show all.<//>`}
    ${locks.length > 0 && html`
      <${Table} columns=${["Name", "Place", "Lease", "Value", "Since revision "]}>
        ${locks.map(({ name, queue, is_whole }) => queue.map((place, position) => html`
          <${Place} key=${place.key} name=${name} place=${place} position=${position} isWhole=${is_whole} />`))}
      <//>`}
    ${!locks.length && !is_cut && html`
      <${Empty} icon="locks" title=${session.is_confined ? "No locks among your keys" : "Nobody holds a lock"}>Take one with <code>kvctl lock NAME</code>.<//>`}`;
  return html`<${Card} title="Locks and elections"><${Result} call=${call}>${body}<//><//>`;
}
