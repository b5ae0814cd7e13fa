// The cluster's health, its members, and charts of traffic and latency.
import { clock, counted, number, size } from "../format.js";
import { Chart } from "../parts/chart.js";
import { Card, Figure, Table } from "../parts/controls.js";
import { Loading, Meter, Notice } from "../parts/states.js";
import { html } from "../preact.js";

const KEPT_SAMPLES = 300;
const TRAFFIC = [{ field: "reads", title: "Reads" }, { field: "writes", title: "Writes" }];
const LATENCY = [{ field: "read_ms", title: "Read" }, { field: "sync_ms", title: "Disk sync" }];
const ROLE_LEVELS = { leader: "accent", "no answer": "bad", "not started": "warning" };
const ALARMS = {
  NOSPACE: "The store is full and refuses writes. Compact and defragment it, then run kvctl alarm disarm.",
  CORRUPT: "A member's data differs from the others'. Replace that member.",
};

/** Each answer has only the new samples. */
export const withSamples = (before, answer) => ({
  ...answer,
  samples: [...(before?.samples ?? []), ...answer.samples].slice(-KEPT_SAMPLES),
});

function Quota({ member }) {
  const share = member.size / member.quota;
  return member.quota > 0 && html`<${Meter} share=${share} level=${share > 0.95 ? "bad" : share > 0.8 ? "warning" : ""} />`;
}

function Member({ member }) {
  // A member without a status has a role such as "no answer", which doesn't tell whether it votes.
  const kind = member.version === undefined && member.is_learner && (member.is_reader ? "reader" : "learner");
  const details = member.version === undefined
    ? html`<td colspan="3" class="faint note">${member.note}</td>`
    : html`
      <td>${member.runs ?? html`<span class="faint">…</span>`}</td>
      <td class="number">${member.lag ? number(member.lag) : html`<span class="faint">0</span>`}</td>
      <td class="number" title="${size(member.size_in_use)} in use">
        <span class="beside"><${Quota} member=${member} />${size(member.size)}</span>
      </td>`;
  return html`
    <tr>
      <td><b>${member.name || "unnamed"}</b> <span class="mono faint id">${member.id}</span></td>
      <td><span class="badge ${ROLE_LEVELS[member.role] ?? ""}">${member.role}${kind && ` (${kind})`}</span></td>
      <td class="mono">${member.endpoint}</td>
      ${details}
    </tr>`;
}

export function Overview({ overview }) {
  if (!overview) return html`<${Loading} />`;
  const { health, members, quotas, samples, events } = overview;
  const leader = members.find(({ role }) => role === "leader");
  const answering = members.filter(({ version }) => version !== undefined);
  const largest = answering.toSorted((one, other) => other.size - one.size)[0];
  const alarms = [...new Set(answering.flatMap((member) => member.alarms))];
  const isHidden = overview.is_login_refused || members.some(({ role }) => role === "running");
  return html`
    ${alarms.map((name) => html`<${Notice} level="bad"><b>${name}</b> ${ALARMS[name]}<//>`)}
    ${answering.map(({ name, note }) => note && html`<${Notice} level="warning"><b>${name}</b> ${note}<//>`)}
    <div class="figures">
      <${Figure} title="Health" value=${health.title} level=${health.level}>
        ${health.text}${largest && !alarms.length && " No alarms."}
      <//>
      <${Figure} title="Leader" value=${leader?.name ?? (isHidden ? "Unknown" : "None")}>
        ${leader && `Term ${number(leader.term)}`}
      <//>
      <${Figure} title="Size" value=${largest ? size(largest.size) : "Unknown"}>
        ${largest?.quota > 0 && html`
          <span class="beside">
            ${((100 * largest.size) / largest.quota).toFixed(1)} % of ${size(largest.quota)}<${Quota} member=${largest} />
          </span>`}
      <//>
      <${Figure} title="Revision" value=${overview.revision ? number(overview.revision) : "Unknown"}>
        Cluster <span class="mono">${overview.cluster}</span>
      <//>
    </div>
    ${quotas.length > 0 && html`
      <${Card} title="Fullest quotas">
        <ul class="rows">
          ${quotas.map(({ text, share, level }) => html`
            <li><span class="beside"><${Meter} share=${share} level=${level} />${text}</span></li>`)}
        </ul>
      <//>`}
    <div class="halves">
      <${Chart} title="Traffic" unit="/s" series=${TRAFFIC} samples=${samples} />
      <${Chart} title="Latency" unit=" ms" series=${LATENCY} samples=${samples} />
    </div>
    <${Card} title="Members" tools=${html`<span class="faint">${counted(members.length, "member")}</span>`}>
      <${Table} columns=${["Name", "Role", "Endpoint", "Version", "Lag in entries ", "Size "]}>
        ${members.map((member) => html`<${Member} key=${member.id} member=${member} />`)}
      <//>
    <//>
    ${events.length > 0 && html`
      <${Card} title="Events">
        <ul class="rows">
          ${events.map(({ time, level, text }) => html`
            <li><span class="mono faint">${clock(time)}</span><span class="dot ${level}" /><span>${text}</span></li>`)}
        </ul>
      <//>`}`;
}
