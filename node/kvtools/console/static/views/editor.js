// The dialog that edits, creates or restores a value.  It shows the difference before it saves.
import { ask, useCall } from "../api.js";
import { asHex, asText, converted, draftId, drafts, guessLanguage } from "../drafts.js";
import { counted, label, link, number, toKey } from "../format.js";
import { Difference } from "../parts/code.js";
import { Choice, Dialog, KeyInput } from "../parts/controls.js";
import { Notice, Result } from "../parts/states.js";
import { TextEditor } from "../parts/text-editor.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../preact.js";
import { useWrite } from "./actions.js";
import { SecretNotice } from "./value.js";

const LANGUAGES = { plain: "Plain text", json: "JSON", yaml: "YAML" };
const PAUSE_MS = 400;

export const DraftNotice = ({ name, isNew, onOpen }) =>
  drafts.has(draftId(name, isNew)) && html`
    <${Notice} level="warning" action=${html`<button onClick=${onOpen}>Continue editing</button>`}>
      You have an unsaved draft of ${isNew ? "a new key" : "this value"}.
    <//>`;

const Problem = ({ problem, language }) =>
  problem && html`<${Notice} level="warning"><b>This is not valid ${LANGUAGES[language]}.</b> ${problem}.<//>`;

/** Checks the syntax whenever the user pauses. */
function Syntax({ text, language }) {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return html`<${Problem} ...${useCall("check", { text: settled, language }, { keeps: true }).data} />`;
}

function Conflict({ revision, isNew }) {
  const what = !revision
    ? "This key was deleted in the meantime. Saving creates it again, without a lease."
    : `${isNew ? "This key exists already" : "This key was changed in the meantime"}, at revision ${number(revision)}. Saving replaces that value:`;
  return html`<${Notice} level="bad"><b>Conflict.</b> ${what}<//>`;
}

/** Saves the draft only over the revision whose difference it shows. */
function Review({ name, draft, language, reveals, onReveal, verb, onSaved, children }) {
  const value = { key: name, text: draft.text, is_hex: draft.isHex, reveals };
  const call = useCall("review", { ...value, language });
  const [put, { isBusy, failure }] = useWrite("put", ({ conflict }) => (conflict ? call.again() : onSaved()));
  const { revision, difference, problem, sizes } = call.data ?? {};
  const hasConflict = call.data && revision !== draft.revision;
  const isRisky = hasConflict || problem;
  const canSave = call.data && !(revision && difference.is_same);
  const button = useRef();
  useLayoutEffect(() => {
    if (canSave && !isRisky) button.current.focus();
  }, [canSave]);
  // This is what a save looks like whose answer was lost.
  if (hasConflict && !canSave) {
    return html`
      <${Notice} level="good">The key has this value already. It was written at revision ${number(revision)}.<//>
      <div class="tools">${children}<button class="primary" onClick=${onSaved}>Done</button></div>`;
  }
  const body = () => html`
    ${hasConflict && html`<${Conflict} revision=${revision} isNew=${!draft.revision} />`}
    <${Problem} problem=${problem} language=${language} />
    ${difference.is_masked && html`<${SecretNotice} onReveal=${onReveal} />`}
    ${(revision > 0 || sizes[1] > 0) && html`<${Difference} ...${difference} />`}`;
  return html`
    <${Result} call=${call}>${body}<//>
    ${failure}
    <div class="tools">
      ${sizes && html`<span class="faint">${revision ? `${number(sizes[0])} →` : "A new key without a lease,"} ${counted(sizes[1], "byte")}</span>`}
      ${children}
      <button ref=${button} class=${isRisky ? "danger solid" : "primary"} disabled=${!canSave} aria-busy=${isBusy}
        onClick=${() => put({ ...value, revision })}>${verb}${isRisky && " anyway"}</button>
    </div>`;
}

function Editor({ name, isNew, first, onClose, ...secret }) {
  const id = draftId(name, isNew);
  const form = useRef();
  const [draft, setDraft] = useState(first);
  const [isReviewing, setReviewing] = useState(false);
  const [refusal, setRefusal] = useState("");
  const [edit, setEdit] = useState();
  const key = isNew ? toKey(draft.keyText) : name;
  const language = draft.language ?? guessLanguage(key, draft.text);

  const change = (changed) => {
    setRefusal("");
    setDraft((before) => ({ ...before, ...changed }));
  };
  useLayoutEffect(() => {
    if (draft.isEdited) drafts.set(id, draft);
  }, [draft]);
  // A stored value keeps its line endings.  A new one gets those of the text that is pasted into it.
  const takesEnding = !draft.isHex && (isNew || !/[\r\n]/.test(first.text));
  const [pasted, setPasted] = useState();
  const takeEnding = (other) => {
    setPasted(other);
    change({ text: other.text, ending: other.ending, isEdited: true });
  };
  const convert = (wanted) => {
    try {
      if ((wanted === "hex") !== draft.isHex) change(converted(draft));
    } catch (error) {
      setRefusal(error.message);
    }
  };
  const format = () => ask("check", { text: draft.text, language, formats: true }).then(
    ({ text, problem }) => (problem ? setRefusal("Only valid JSON can be formatted.") : setEdit({ from: draft.text, to: text })),
    (error) => setRefusal(error.message),
  );
  const review = (event) => {
    event.preventDefault();
    setReviewing(true);
  };
  const discard = () => {
    drafts.delete(id);
    onClose();
  };
  const showSaved = () => {
    if (drafts.has(id) && drafts.get(id) !== draft) return; // The user left during the save, and has typed more.
    discard();
    location.hash = link("key", key);
  };
  // The form is only hidden during the review, which keeps the cursor and the steps to undo.
  return html`
    ${(isReviewing || !isNew) && html`<p class="mono">${label(key)}</p>`}
    <form ref=${form} hidden=${isReviewing} onSubmit=${review}>
      ${isNew && html`<${KeyInput} title="Key" value=${draft.keyText} onChange=${(keyText) => change({ keyText, isEdited: true })} />`}
      <div class="tools">
        <${Choice} title="Edit as" options=${{ text: "Text", hex: "Hex" }} value=${draft.isHex ? "hex" : "text"} onChange=${convert} />
        ${!draft.isHex && html`
          <select aria-label="Language" value=${language} onChange=${(event) => change({ language: event.target.value })}>
            ${Object.entries(LANGUAGES).map(([value, title]) => html`<option value=${value}>${title}</option>`)}
          </select>
          ${language === "json" && html`<button type="button" onClick=${format}>Format</button>`}
          <span class="faint last">${draft.ending} line endings</span>`}
      </div>
      <${TextEditor} key=${draft.isHex ? "hex" : draft.ending} text=${draft.text} edit=${edit} ending=${draft.ending} language=${draft.isHex ? "plain" : language}
        cursor=${pasted?.text === draft.text ? pasted.cursor : 0} onOtherEnding=${takesEnding && takeEnding}
        hasFocus=${(!isNew || !!pasted) && !isReviewing} onChange=${(text) => change({ text, isEdited: true })} onSubmit=${() => form.current.requestSubmit()} />
      ${refusal && html`<${Notice} level="bad">${refusal}<//>`}
      ${!isReviewing && !draft.isHex && draft.text && language !== "plain" && html`<${Syntax} text=${draft.text} language=${language} />`}
      <div class="tools">
        <button type="button" class="last" onClick=${discard}>${draft.isEdited ? "Discard draft" : "Cancel"}</button>
        <button class="primary">Review changes</button>
      </div>
    </form>
    ${isReviewing && html`
      <${Review} name=${key} draft=${draft} language=${language} ...${secret} verb="Save" onSaved=${showSaved}>
        <button class="last" onClick=${() => setReviewing(false)}>Back to the editor</button>
      <//>`}`;
}

/** Reads the value at `revision`, and passes it to `children` as a draft.  A lost connection doesn't take it away. */
function Stored({ name, revision, reveals, onReveal, children }) {
  const draft = useRef();
  const call = useCall("raw", draft.current ? null : { key: name, revision, reveals });
  if (!draft.current && call.data && !call.data.is_masked) {
    const bytes = atob(call.data.base64);
    const content = asText(bytes) ?? asHex(bytes);
    const language = guessLanguage(name, content.text);
    draft.current = { ...content, revision, isSecret: reveals, language: language === "plain" ? null : language };
  }
  if (draft.current) return children(draft.current);
  return html`<${Result} call=${call}>${() => html`<${SecretNotice} onReveal=${onReveal} />`}<//>`;
}

export function EditDialog({ isNew, revision, onClose, ...shared }) {
  const { name, reveals, onReveal } = shared;
  const [ready] = useState(() => drafts.get(draftId(name, isNew)) ?? (isNew && { ...asText(""), keyText: label(name), revision: 0 }));
  const editor = (first) =>
    first.isSecret && !reveals
      ? html`<${SecretNotice} onReveal=${onReveal} />`
      : html`<${Editor} ...${shared} isNew=${isNew} first=${first} onClose=${onClose} />`;
  return html`
    <${Dialog} title=${isNew ? "New key" : "Edit value"} isWide onClose=${onClose}>
      ${ready ? editor(ready) : html`<${Stored} ...${shared} revision=${revision}>${editor}<//>`}
    <//>`;
}

/** Writes the value of the revision `source` again.  `revision` is the key's current one, or 0. */
export function RestoreDialog({ source, revision, onRestored, onClose, ...shared }) {
  const review = (draft) => html`
    <${Review} ...${shared} draft=${{ ...draft, revision }} language=${draft.language ?? "plain"} verb="Restore" onSaved=${onRestored}>
      <button class="last" onClick=${onClose}>Cancel</button>
    <//>`;
  return html`
    <${Dialog} title="Restore revision ${number(source)}" isWide onClose=${onClose}>
      <p class="mono">${label(shared.name)}</p>
      <${Stored} ...${shared} revision=${source}>${review}<//>
    <//>`;
}
