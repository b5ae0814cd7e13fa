// The small dialogs that write: copy or rename a key, set its TTL, and delete a key or folder.
import { ask, noteWrite, useCall } from "../api.js";
import { counted, duration, label, link, toKey } from "../format.js";
import { Dialog, KeyInput } from "../parts/controls.js";
import { Notice, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";

const MAX_TTL_S = 9_000_000_000;

const Unanswered = () => html`
  <${Notice} level="warning">
    <b>An attempt got no answer, and may have been applied.</b> Trying again is safe. If that finds the key changed, the
    change may be your own.
  <//>`;

/** Returns a function that makes a call at most once at a time, and the state of that call. */
export function useWrite(call, onAnswer) {
  const [state, setState] = useState({});
  const [wasUnanswered, setUnanswered] = useState(false);
  const write = (args) => {
    if (state.isBusy) return;
    setState({ isBusy: true });
    ask(call, args).finally(noteWrite).then(
      (answer) => {
        setState({});
        onAnswer(answer);
      },
      (error) => {
        if (error.isMaybeApplied) setUnanswered(true);
        setState({ error });
      },
    );
  };
  const failure = html`
    ${state.error && html`<${Notice} level="bad">${state.error.message}<//>`}
    ${wasUnanswered && html`<${Unanswered} />`}`;
  return [write, { isBusy: state.isBusy, failure }];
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
  // A new connection must not count again: a repeated deletion would take keys that were written since.
  const [seen, setSeen] = useState(null);
  const counting = useCall("count_keys", seen ? null : target);
  if (counting.data && !seen) setSeen(counting.data);
  const [wasRefused, setRefused] = useState(false);
  const [remove, { isBusy, failure }] = useWrite("delete", ({ deleted }) => {
    if (deleted !== null) return onClose();
    setRefused(true);
    setSeen(null);
    counting.again();
  });
  const { count, revision } = seen ?? {};
  const what = isFolder ? "A key in the folder was added or changed" : "The key was changed";
  return html`
    <${Dialog} title=${isFolder ? "Delete folder" : "Delete key"} onClose=${onClose}>
      <p class="mono">${label(name)}</p>
      ${wasRefused && html`<${Notice} level="bad"><b>This attempt deleted nothing.</b> ${what} in the meantime.<//>`}
      <${Result} call=${{ ...counting, data: seen }}>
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
