// The dialogs that write: edit or create a key, and delete a key or folder.
import { ask, useCall } from "../api.js";
import { counted, hex, label, link, number, toBytes, toKey } from "../format.js";
import { Difference } from "../parts/code.js";
import { Checkbox, Dialog } from "../parts/controls.js";
import { Notice, Result } from "../parts/states.js";
import { html, useEffect, useState } from "../preact.js";
import { SecretNotice } from "./value.js";

/** Returns a function that makes a call at most once at a time, and the state of that call. */
function useWrite(call, onAnswer) {
  const [state, setState] = useState({});
  const write = (args) => {
    if (state.isBusy) return;
    setState({ isBusy: true });
    ask(call, args).then(
      (answer) => {
        setState({});
        onAnswer(answer);
      },
      (error) => setState({ failure: html`<${Notice} level="bad">${error.message}<//>` }),
    );
  };
  return [write, state];
}

function editable({ base64, is_text }) {
  const bytes = atob(base64);
  if (is_text) return new TextDecoder("utf-8", { ignoreBOM: true }).decode(toBytes(bytes));
  return bytes.replace(/[^]/g, (byte, index) => hex(byte) + (index % 16 === 15 ? "\n" : " "));
}

function Conflict({ conflict, isNew }) {
  const what = !conflict.revision
    ? "This key was deleted while you were editing it. Saving creates it again, without a lease."
    : `${isNew ? "This key exists already" : "This key was changed while you were editing it"}, at revision ${number(conflict.revision)}. Saving replaces that value:`;
  return html`
    <${Notice} level="bad"><b>Conflict: nothing was saved.</b> ${what}<//>
    ${conflict.revision > 0 && html`<${Difference} ...${conflict.difference} />`}`;
}

export function EditDialog({ name, isNew, revision = 0, reveals = false, onReveal, onClose }) {
  const [keyText, setKeyText] = useState(label(name));
  const [draft, setDraft] = useState(isNew ? { text: "", isHex: false } : null);
  const [conflict, setConflict] = useState(null);
  const original = useCall("raw", draft ? null : { key: name, revision, reveals });
  useEffect(() => {
    if (original.data && !original.data.is_masked) setDraft({ text: editable(original.data), isHex: !original.data.is_text });
  }, [original.data]);

  const key = isNew ? toKey(keyText) : name;
  const [put, { isBusy, failure }] = useWrite("put", (answer) => {
    if (answer.conflict) return setConflict({ ...answer.conflict, key });
    onClose();
    location.hash = link("key", key);
  });
  const shown = conflict?.key === key ? conflict : null;
  const submit = (event) => {
    event.preventDefault();
    put({ key, text: draft.text, is_hex: draft.isHex, revision: shown?.revision ?? revision, reveals });
  };
  return html`
    <${Dialog} title=${isNew ? "New key" : "Edit value"} onClose=${onClose}>
      <form onSubmit=${submit}>
        ${isNew
          ? html`<input class="mono" aria-label="Key" placeholder="Key" required spellcheck=${false} value=${keyText}
              onInput=${(event) => setKeyText(event.target.value)} />`
          : html`<p class="mono">${label(name)}</p>`}
        ${draft
          ? html`<textarea class="mono" aria-label="New value" rows=${shown ? 7 : 14} spellcheck=${false} value=${draft.text}
              ref=${isNew ? undefined : focus} onInput=${(event) => setDraft({ ...draft, text: event.target.value })} />`
          : html`<${Result} call=${original}>${({ is_masked }) => is_masked && html`<${SecretNotice} onReveal=${onReveal} />`}<//>`}
        ${shown && html`<${Conflict} conflict=${shown} isNew=${isNew} />`}
        ${failure}
        <div class="tools">
          ${draft && html`
            <${Checkbox} isChecked=${draft.isHex} onChange=${(isHex) => setDraft({ ...draft, isHex })}>Read as hex<//>`}
          <button type="button" class="last" onClick=${onClose}>Cancel</button>
          <button class=${shown ? "danger solid" : "primary"} disabled=${!draft} aria-busy=${isBusy}>
            ${shown ? "Save anyway" : "Save"}
          </button>
        </div>
      </form>
    <//>`;
}

function focus(element) {
  queueMicrotask(() => element?.focus());
}

export function DeleteDialog({ name, isFolder = false, onClose }) {
  const target = { key: name, is_folder: isFolder };
  const weight = useCall("weigh", target);
  const [wasRefused, setRefused] = useState(false);
  const [remove, { isBusy, failure }] = useWrite("delete", ({ deleted }) => {
    if (deleted !== null) return onClose();
    setRefused(true);
    weight.again();
  });
  const { count, revision } = weight.data ?? {};
  const what = isFolder ? "The folder got new keys" : "The key was changed";
  return html`
    <${Dialog} title=${isFolder ? "Delete folder" : "Delete key"} onClose=${onClose}>
      <p class="mono">${label(name)}</p>
      ${wasRefused && html`<${Notice} level="bad"><b>Nothing was deleted.</b> ${what} in the meantime.<//>`}
      <${Result} call=${weight}>
        ${() => html`<p>This deletes <b>${counted(count, "key")}</b>${isFolder && " with this prefix"}.</p>`}
      <//>
      ${failure}
      <div class="tools">
        <button class="last" onClick=${onClose}>Cancel</button>
        <button class="danger solid" disabled=${!count} aria-busy=${isBusy} onClick=${() => remove({ ...target, revision })}>
          Delete${count > 0 && ` ${counted(count, "key")}`}
        </button>
      </div>
    <//>`;
}
