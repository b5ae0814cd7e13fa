// The search form above the tree, and its results.
import { useCall } from "../api.js";
import { counted, label, link, toKey } from "../format.js";
import { Checkbox } from "../parts/controls.js";
import { Icon } from "../parts/icons.js";
import { Empty, Failure, Progress } from "../parts/states.js";
import { html, useLayoutEffect, useRef, useState } from "../preact.js";

const MODES = { names: "Names contain it", prefix: "Names start with it", values: "Names or values contain it" };

export function SearchForm({ folder, onSearch }) {
  const input = useRef();
  const [text, setText] = useState("");
  const [mode, setMode] = useState("names");
  const [isInFolder, setInFolder] = useState(false);
  useLayoutEffect(() => {
    const focus = (event) => {
      if (event.key !== "/" || event.target.closest("input, textarea, select, dialog")) return;
      event.preventDefault();
      input.current.focus();
    };
    addEventListener("keydown", focus);
    return () => removeEventListener("keydown", focus);
  }, []);

  const type = ({ target }) => {
    setText(target.value);
    if (!target.value) onSearch(null);
  };
  const submit = (event) => {
    event.preventDefault();
    const key = isInFolder ? folder : "";
    if (text) onSearch(mode === "prefix" ? { key: key + toKey(text) } : { key, text: toKey(text), in_values: mode === "values" });
  };
  return html`
    <form role="search" onSubmit=${submit}>
      <label class="field">
        <${Icon} name="search" />
        <input ref=${input} type="search" aria-label="Search keys" placeholder="Search keys" spellcheck=${false}
          value=${text} onInput=${type} />
        ${!text && html`<kbd>/</kbd>`}
      </label>
      ${text && html`
        <div class="tools">
          <select aria-label="Where to search" value=${mode} onChange=${(event) => setMode(event.target.value)}>
            ${Object.entries(MODES).map(([value, title]) => html`<option value=${value}>${title}</option>`)}
          </select>
          <button class="primary">Search</button>
          ${folder && html`<${Checkbox} isChecked=${isInFolder} onChange=${setInFolder}>Only in ${label(folder)}<//>`}
        </div>`}
    </form>`;
}

export function Matches({ query, chosen }) {
  const [start, setStart] = useState("");
  const call = useCall("search", { ...query, start });
  const { keys = [], next, scanned } = call.data ?? {};
  const isDone = call.data && !call.isRunning && !call.isStopped && !call.error;
  return html`
    <${Progress} call=${call} />
    <${Failure} call=${call} />
    <div class="scrolls matches" role="region" aria-label="Matches">
      ${keys.map((key) => html`<a class="mono" href=${link("key", key)} aria-current=${key === chosen}>${label(key)}</a>`)}
      ${next && html`<button onClick=${() => setStart(next)}>Next matches</button>`}
      ${isDone && (keys.length
        ? html`<p class="total">${keys.length} found in ${counted(scanned, "key")}</p>`
        : html`<${Empty} icon="search" title="Nothing found">Searched ${counted(scanned, "key")}.<//>`)}
    </div>`;
}
