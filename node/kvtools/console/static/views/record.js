// One key: its record, and its value or history.  It follows the key's changes.
import { useCall } from "../api.js";
import { link, number, size } from "../format.js";
import { Choice, LeaseLink, Path } from "../parts/controls.js";
import { Empty, Notice, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";
import { DeleteDialog, EditDialog } from "./editor.js";
import { History } from "./history.js";
import { Value } from "./value.js";

/** After a deletion, the key's history is still there, just before that revision. */
const withLast = (before, { record, revision }) => ({ record, lastRevision: record?.revision ?? revision - 1 });

const Facts = ({ record }) => html`
  <dl class="facts">
    <div><dt>Size</dt><dd>${size(record.size)}</dd></div>
    <div><dt>Version</dt><dd>${number(record.version)}</dd></div>
    <div><dt>Changed at revision</dt><dd>${number(record.revision)}</dd></div>
    <div><dt>Created at revision</dt><dd>${number(record.created)}</dd></div>
    <div><dt>Lease</dt><dd>${record.lease ? html`<${LeaseLink} id=${record.lease} />` : "None"}</dd></div>
  </dl>`;

export function Record({ name, folder, session }) {
  const call = useCall("record", { key: name }, { reduce: withLast });
  const [tab, setTab] = useState("value");
  const [dialog, setDialog] = useState(null);
  const [reveals, setReveals] = useState(false);
  const close = () => setDialog(null);
  const { record, lastRevision } = call.data ?? {};
  const shared = { name, reveals, onReveal: setReveals };

  const body = () => {
    if (!lastRevision) return html`<${Empty} icon="value" title="This key doesn't exist">It appears here when it is written.<//>`;
    return html`
      ${record
        ? html`<${Facts} record=${record} />`
        : html`<${Notice} level="warning">This key was deleted at revision ${number(lastRevision + 1)}.<//>`}
      ${record && tab === "value"
        ? html`<${Value} ...${shared} revision=${record.revision} />`
        : html`<${History} ...${shared} revision=${lastRevision} />`}`;
  };
  return html`
    <header>
      <a class="button narrow" href=${link("keys", folder)}>Back</a>
      <h2><${Path} name=${name} view="keys" /></h2>
      ${record && html`
        <span class="tools">
          <${Choice} title="Show" options=${{ value: "Value", history: "History" }} value=${tab} onChange=${setTab} />
          ${session.can_write && html`
            <button onClick=${() => setDialog({ edits: record.revision })}>Edit</button>
            <button class="danger" onClick=${() => setDialog({ deletes: true })}>Delete…</button>`}
        </span>`}
    </header>
    <${Result} call=${call}>${body}<//>
    ${dialog?.edits && html`<${EditDialog} ...${shared} revision=${dialog.edits} onClose=${close} />`}
    ${dialog?.deletes && html`<${DeleteDialog} name=${name} onClose=${close} />`}`;
}
