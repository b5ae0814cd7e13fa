// The search form above the tree, and its results.
import { useCall } from "../api.js";
import { counted, label, link, number, toKey } from "../format.js";
import { Checkbox } from "../parts/controls.js";
import { Icon } from "../parts/icons.js";
import { Empty, Failure, Notice, Progress } from "../parts/states.js";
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
    const typed = toKey(text);
    const start = typed.startsWith(key) ? typed : key + typed;
    if (text) onSearch(mode === "prefix" ? { key: start } : { key, text: typed, in_values: mode === "values" });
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

/** `report` has the latest changes.  A search can be costly, so others' changes only mark it as outdated. */
export function Matches({ query, chosen, report, onAgain }) {
  // For each earlier page, where the next one starts, and the sums up to there.
  const [pages, setPages] = useState([]);
  const { start, ...before } = pages.at(-1) ?? { start: "", found: 0, scanned: 0, masked: 0 };
  const call = useCall("search", { ...query, start });
  const { keys = [], next, ...counts } = call.data ?? {};
  const sums = { found: before.found + keys.length, scanned: before.scanned + counts.scanned, masked: before.masked + counts.masked };
  const isDone = call.data && !call.isRunning && !call.isStopped && !call.error;

  const [isOutdated, setOutdated] = useState(false);
  const first = useRef(report);
  useLayoutEffect(() => {
    if (!report || report === first.current) return;
    const matters = ({ key, kind }) => key.startsWith(query.key) && (query.in_values || kind !== "changed");
    if (report.has_gap || report.changes.some(matters)) setOutdated(true);
  }, [report]);

  const total = next || pages.length
    ? `Matches ${number(before.found + 1)} to ${number(sums.found)}, in ${next ? "the first " : ""}${counted(sums.scanned, "key")}`
    : `${keys.length} found in ${counted(sums.scanned, "key")}`;
  return html`
    <${Progress} call=${call} />
    <${Failure} call=${call} />
    ${isOutdated && html`<${Notice} action=${html`<button onClick=${onAgain}>Search again</button>`}>Keys have changed since this search.<//>`}
    ${isDone && sums.masked > 0 && html`<${Notice}>The values of ${counted(sums.masked, "Secret")} were not searched.<//>`}
    <div class="scrolls matches" role="region" aria-label="Matches">
      ${pages.length > 0 && html`<button onClick=${() => setPages(pages.slice(0, -1))}>Previous matches</button>`}
      ${keys.map((key) => html`<a class="mono" href=${link("key", key)} aria-current=${key === chosen}>${label(key)}</a>`)}
      ${next && html`<button onClick=${() => setPages([...pages, { start: next, ...sums }])}>Next matches</button>`}
      ${isDone && (keys.length
        ? html`<p class="total">${total}</p>`
        : html`<${Empty} icon="search" title=${pages.length ? "No more matches" : "Nothing found"}>Searched ${counted(sums.scanned, "key")}.<//>`)}
    </div>`;
}
