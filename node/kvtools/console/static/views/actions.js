// The small dialogs that write: copy or rename a key, set its TTL, and delete a key or folder.
import { ask, useCall } from "../api.js";
import { counted, duration, label, link, toKey } from "../format.js";
import { Dialog, KeyInput } from "../parts/controls.js";
import { Notice, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";

const MAX_TTL_S = 9_000_000_000;

/** Returns a function that makes a call at most once at a time, and the state of that call. */
export function useWrite(call, onAnswer) {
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

/** A form that makes one call about the key, as it was in `record`. */
function Action({ title, verb, call, args, name, record, onDone, onClose, children }) {
  const [write, { isBusy, failure }] = useWrite(call, () => {
    onClose();
    onDone?.();
  });
  const submit = (event) => {
    event.preventDefault();
    write({ key: name, revision: record.revision, ...args });
  };
  return html`
    <${Dialog} title=${title} onClose=${onClose}>
      <form onSubmit=${submit}>
        <p class="mono">${label(name)}</p>
        ${children}
        ${failure}
        <div class="tools">
          <button type="button" class="last" onClick=${onClose}>Cancel</button>
          <button class="primary" aria-busy=${isBusy}>${verb}</button>
        </div>
      </form>
    <//>`;
}

export function CopyDialog({ moves = false, ...shared }) {
  const [text, setText] = useState(label(shared.name));
  const target = toKey(text);
  const verb = moves ? "Rename" : "Copy";
  return html`
    <${Action} ...${shared} title="${verb} key" verb=${verb} call="copy" args=${{ target, moves }}
        onDone=${() => (location.hash = link("key", target))}>
      <${KeyInput} title="New name" value=${text} onChange=${setText} />
      <p class="faint">The new key starts without a history.${shared.record.lease && " It gets the same lease, and expires with it."}</p>
    <//>`;
}

export function TtlDialog(shared) {
  const [text, setText] = useState("");
  const { lease } = shared.record;
  const seconds = Number(text);
  return html`
    <${Action} ...${shared} title="Time to live" verb=${lease && !text ? "Remove TTL" : "Set TTL"} call="set_ttl" args=${{ ttl_s: seconds }}>
      <input type="number" aria-label="Seconds" placeholder="Seconds" min="1" max=${MAX_TTL_S} required=${!lease}
        onInput=${(event) => setText(event.target.value)} />
      <p>${seconds >= 1 ? html`The key will be <b>deleted in ${duration(seconds)}</b>.` : "Without a TTL, the key never expires."}</p>
      ${lease && html`
        <${Notice} level="warning">The key leaves the lease <code>${lease}</code>. Renewing or revoking that lease will no longer affect it.<//>`}
    <//>`;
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
