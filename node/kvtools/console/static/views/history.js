// The versions of a key, and what changed between two of them.
import { useCall } from "../api.js";
import { dateAndClock, number, plus, size } from "../format.js";
import { Difference } from "../parts/code.js";
import { Choice } from "../parts/controls.js";
import { Empty, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";
import { SecretNotice, Value } from "./value.js";

const ENDS = { created: "The key was created here.", compacted: "Older versions were compacted." };

function Changes({ name, old, revision, reveals, onReveal }) {
  const call = useCall("difference", { key: name, old, new: revision, reveals }, { keeps: true });
  const body = (difference) => html`
    ${(difference.is_masked || reveals) && html`<${SecretNotice} reveals=${reveals} onReveal=${onReveal} />`}
    <${Difference} ...${difference} />`;
  return html`<${Result} call=${call}>${body}<//>`;
}

function Version({ older, action, ...shared }) {
  const [tab, setTab] = useState("changes");
  const [base, setBase] = useState(null);
  const button = action(shared.revision);
  if (!older.length) return html`${button && html`<div class="tools bar">${button}</div>`}<${Value} ...${shared} />`;
  const old = older.includes(base) ? base : older[0];
  return html`
    <div class="tools bar">
      <${Choice} title="Show of this version" options=${{ changes: "Changes", value: "Whole value" }} value=${tab} onChange=${setTab} />
      ${tab === "changes" && html`
        <select aria-label="Compare with" value=${old} onChange=${(event) => setBase(older[event.target.selectedIndex])}>
          ${older.map((revision) => html`<option value=${revision}>since revision ${number(revision)}</option>`)}
        </select>`}
      ${button}
    </div>
    ${tab === "changes" ? html`<${Changes} key=${shared.reveals} ...${shared} old=${old} />` : html`<${Value} ...${shared} />`}`;
}

/** The end of the list.  A key that was deleted and created again has further versions. */
function Creation({ name, created, onEarlier }) {
  const deleted = useCall("earlier_deletion", { key: name, created }).data?.revision;
  if (!deleted) return html`<p class="total">${ENDS.created}</p>`;
  return html`
    <p class="total">The key was created again here, after its deletion at revision ${number(deleted)}.</p>
    <button class="action" onClick=${() => onEarlier(plus(deleted, -1))}>Versions before the deletion</button>`;
}

export function History({ revision, ...shared }) {
  // The list follows the key until the user chooses an older version.
  const [pinned, setPinned] = useState(null);
  const from = pinned?.from ?? revision;
  const call = useCall("history", { key: shared.name, revision: from }, { keeps: true });

  const body = ({ versions, end }) => {
    if (!versions.length) return html`<${Empty} icon="leases" title="No history">${ENDS.compacted}<//>`;
    const revisions = versions.map((version) => version.revision);
    const chosen = revisions.includes(pinned?.chosen) ? pinned.chosen : revisions[0];
    // The last version of a page starts the next one, where it can be compared with older ones.
    const listed = end === "more" ? versions.slice(0, -1) : versions;
    return html`
      <div class="history">
        <div class="versions scrolls" role="group" aria-label="Versions">
          ${from !== revision && html`<button class="action" onClick=${() => setPinned(null)}>Newest versions</button>`}
          ${listed.map((version) => html`
            <button key=${version.revision} aria-pressed=${version.revision === chosen}
                onClick=${() => setPinned({ from, chosen: version.revision })}>
              <b>Revision ${number(version.revision)}</b>
              <span class="faint">Version ${number(version.version)} · ${size(version.size)}</span>
              ${version.time_s && html`<time class="faint">${dateAndClock(version.time_s)}</time>`}
            </button>`)}
          ${end === "more"
            ? html`<button class="action" onClick=${() => setPinned({ from: revisions.at(-1) })}>Older versions</button>`
            : end === "created"
              ? html`<${Creation} name=${shared.name} created=${revisions.at(-1)} onEarlier=${(older) => setPinned({ from: older })} />`
              : html`<p class="total">${ENDS[end]}</p>`}
        </div>
        <div class="version">
          <${Version} ...${shared} revision=${chosen} older=${revisions.slice(revisions.indexOf(chosen) + 1)} />
        </div>
      </div>`;
  };
  return html`<${Result} call=${call}>${body}<//>`;
}
