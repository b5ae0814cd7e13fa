// Locks and elections: who holds each, and who waits.
import { useCall } from "../api.js";
import { dateAndClock, duration, label, link, number } from "../format.js";
import { Card, KeyLink, LeaseLink, Table } from "../parts/controls.js";
import { ConfinedNotice, Empty, Notice, Result } from "../parts/states.js";
import { html } from "../preact.js";

/** A holder's time is when it got the lock, and a waiter's when it began to wait.  etcd records no times. */
function Since({ place: { since, held_since, since_s, is_earlier } }) {
  const revision = `revision ${number(held_since ?? since)}`;
  const text = `${is_earlier ? "before " : ""}${since_s ? dateAndClock(since_s) : revision}`;
  return html`<time title=${is_earlier ? "The earlier history is compacted." : revision}>${text}</time>`;
}

function Standing({ position, isWhole, waitsFor }) {
  if (!isWhole) return html`<span class="badge" title="You may read only a part of this queue.">unknown</span>`;
  if (!waitsFor) return html`<span class="badge ${position ? "" : "good"}">${position ? `waiter ${position}` : "holder"}</span>`;
  return html`
    <span class="badge">waiter ${position + 1}</span>
    ${!position && html`<div>waits for <${KeyLink} name=${waitsFor} /></div>`}`;
}

const Place = ({ name, place, position, isWhole, waitsFor }) => html`
  <tr class=${position ? "continued" : ""}>
    <td class="wraps">${!position && html`<a class="mono" href=${link("keys", `${name}/`)}>${label(name) || "/"}</a>`}</td>
    <td class=${waitsFor ? "wraps" : ""}><${Standing} position=${position} isWhole=${isWhole} waitsFor=${waitsFor} /></td>
    <td class="mono wraps">${label(place.value) || html`<span class="faint">unnamed</span>`}</td>
    <td><${Since} place=${place} /></td>
    <td>
      <${LeaseLink} id=${place.lease} />
      ${place.left_s !== undefined && html`<span class="faint"> ${duration(place.left_s)} left</span>`}
    </td>
  </tr>`;

export function Locks({ session }) {
  const call = useCall("locks", {}, { keeps: true, everyMs: 1000 });
  const body = ({ locks, is_cut }) => html`
    <${ConfinedNotice} session=${session} />
    ${is_cut && html`<${Notice}>There are too many locks or waiters to show all.<//>`}
    ${locks.length > 0 && html`
      <${Table} columns=${["Name", "Place", "Who", "Since", "Lease"]}>
        ${locks.map(({ name, queue, is_whole, waits_for }) => queue.map((place, position) => html`
          <${Place} key=${place.key} name=${name} place=${place} position=${position} isWhole=${is_whole} waitsFor=${waits_for} />`))}
      <//>`}
    ${!locks.length && !is_cut && html`
      <${Empty} icon="locks" title=${session.is_confined ? "No locks among your keys" : "Nobody holds a lock"}>Take one with <code>kvctl lock NAME</code>.<//>`}`;
  return html`<${Card} title="Locks and elections"><${Result} call=${call}>${body}<//><//>`;
}
