// The tree of keys.  Each open folder reads its own entries, and reads them again after a change in it.
import { useCall, useConnection } from "../api.js";
import { counted, foldersOf, label, link, number } from "../format.js";
import { Icon } from "../parts/icons.js";
import { Empty, Failure, Loading } from "../parts/states.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../preact.js";

const PAGE_ROWS = 100;
const MAX_ROWS = 1000;
const REFRESH_MS = 300;
// An only subfolder opens by itself, but a key may have thousands of slashes.
const OPENED_LEVELS = 8;

function withAnswer(before = { rows: [], counts: new Map() }, { rows = [], counts = [], ...rest }) {
  for (const [key, count] of counts) before.counts.set(key, count);
  return { ...before, ...rest, rows: [...before.rows, ...rows] };
}

function useEntries(folder, page, report) {
  const [isOutdated, setOutdated] = useState(false);
  const everyMs = isOutdated ? REFRESH_MS : 0;
  const call = useCall("folder", { key: folder, ...page }, { reduce: withAnswer, keeps: true, everyMs });
  const seen = useRef(report);
  useLayoutEffect(() => setOutdated(false), [call.request]);
  useLayoutEffect(() => {
    if (!report || report === seen.current) return;
    const isAffected = ({ key, kind }) => kind !== "changed" && key.startsWith(folder);
    if (report.has_gap || report.changes.some(isAffected)) setOutdated(true);
  }, [report]);
  // Without live changes, no report tells of this page's own writes.
  const { writes } = useConnection();
  const firstWrites = useRef(writes);
  useLayoutEffect(() => {
    if (!report && writes !== firstWrites.current) call.again();
  }, [writes]);
  return call;
}

function Item({ level, onChoose, children, ...attributes }) {
  const item = useRef();
  const isChosen = attributes["aria-selected"];
  useEffect(() => {
    if (isChosen) item.current.scrollIntoView({ block: "nearest" });
  }, [isChosen]);
  return html`
    <div ref=${item} role="treeitem" tabindex="-1" aria-level=${level} style=${{ "--level": level }} onClick=${onChoose} ...${attributes}>
      ${children}
    </div>`;
}

function Entry({ row, count, parent, level, tree }) {
  const { key, is_folder: isFolder } = row;
  const isOpen = isFolder && tree.open.has(key);
  const change = tree.report?.latest.find((each) => (isFolder && !isOpen ? each.key.startsWith(key) : !isFolder && each.key === key));
  const choose = () => {
    if (isFolder) tree.setOpen(key, !isOpen);
    location.hash = link(isFolder ? "keys" : "key", key);
  };
  const name = label(key.slice(parent.length));
  return html`
    <${Item} level=${level} onChoose=${choose} title=${label(key)} aria-expanded=${isFolder ? isOpen : undefined}
        aria-selected=${key === tree.chosen && isFolder !== tree.isKey}>
      ${isFolder && html`<${Icon} name="chevron" />`}
      <${Icon} name=${isFolder ? "folder" : "value"} />
      <span class="name">${name || html`<i class="faint">(the prefix itself)</i>`}</span>
      ${change && html`<span class="pulse" key=${change.revision} />`}
      ${isFolder && html`<span class="count">${count == null ? "…" : number(count)}</span>`}
    <//>
    ${isOpen && html`<${Folder} folder=${key} level=${level + 1} tree=${tree} />`}`;
}

function Folder({ folder, level, tree }) {
  const [page, setPage] = useState({ start: "", limit: PAGE_ROWS });
  const call = useEntries(folder, page, tree.report);
  const { rows = [], counts, next, total } = call.data ?? {};
  const onlyFolder = next === null && rows.length === 1 && rows[0].is_folder ? rows[0].key : null;
  useEffect(() => {
    if (onlyFolder && level <= OPENED_LEVELS) tree.setOpen(onlyFolder, true);
  }, [onlyFolder]);

  // Turn to the page of the chosen key, but only once, so that the user can turn away from it.
  const sought = useRef();
  useEffect(() => {
    if (next === undefined || sought.current === tree.chosen) return;
    sought.current = tree.chosen;
    if (!tree.chosen.startsWith(folder) || tree.chosen === folder) return;
    const entry = folder + tree.chosen.slice(folder.length).match(/^[^/]*\/?/)[0];
    if (entry < page.start || (next && entry >= next)) setPage({ start: entry, limit: PAGE_ROWS });
  }, [tree.chosen, next]);

  const more = () => setPage(page.limit < MAX_ROWS ? { ...page, limit: page.limit + PAGE_ROWS } : { start: next, limit: PAGE_ROWS });
  const toStart = () => setPage({ start: "", limit: PAGE_ROWS });
  return html`
    <${Failure} call=${call} />
    ${page.start && html`<${Item} level=${level} class="action" onChoose=${toStart}>Back to the first entries<//>`}
    ${rows.map((row) => html`
      <${Entry} key="${row.is_folder} ${row.key}" row=${row} count=${row.count ?? counts.get(row.key)}
        parent=${folder} level=${level} tree=${tree} />`)}
    ${next && html`<${Item} key="more" level=${level} class="action" onChoose=${more}>Show more<//>`}
    ${next === undefined && call.isRunning && html`<${Loading} />`}
    ${total > 0 && html`<p class="total">${counted(total, "key")}</p>`}
    ${!folder && next === null && !rows.length && (tree.isConfined
      ? html`<${Empty} icon="keys" title="No keys that you may read" />`
      : html`<${Empty} icon="keys" title="No keys yet">Write one with <code>kvctl put hello world</code>.<//>`)}`;
}

/** The keys of the ARIA tree pattern. */
function onKeyDown(event) {
  const items = [...event.currentTarget.querySelectorAll("[role=treeitem]")];
  const item = event.target;
  const index = items.indexOf(item);
  const level = (each) => Number(each.getAttribute("aria-level"));
  const expanded = item.getAttribute("aria-expanded");
  const action = {
    ArrowDown: () => items[index + 1]?.focus(),
    ArrowUp: () => items[index - 1]?.focus(),
    ArrowRight: () => (expanded === "false" ? item.click() : expanded && items[index + 1]?.focus()),
    ArrowLeft: () =>
      expanded === "true" ? item.click() : items.slice(0, index).findLast((each) => level(each) < level(item))?.focus(),
    Home: () => items[0].focus(),
    End: () => items.at(-1).focus(),
    Enter: () => item.click(),
    " ": () => item.click(),
  }[event.key];
  if (index < 0 || !action || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  action();
}

export function Tree({ chosen, isKey, isConfined, report }) {
  const [open, setAll] = useState(() => new Set(foldersOf(chosen)));
  const [hasFocus, setFocus] = useState(false);
  useEffect(() => {
    const parents = foldersOf(isKey ? chosen : chosen.slice(0, -1));
    setAll((before) => new Set([...before, ...parents]));
  }, [chosen, isKey]);
  const setOpen = (key, isOpen) =>
    setAll((before) => new Set(isOpen ? [...before, key] : [...before].filter((each) => each !== key)));

  // The whole tree is one stop for the Tab key.
  const onFocusIn = ({ target, currentTarget: tree }) => {
    setFocus(true);
    if (target !== tree) return;
    (tree.querySelector("[aria-selected=true]") ?? tree.querySelector("[role=treeitem]"))?.focus();
  };
  return html`
    <div role="tree" aria-label="Keys" tabindex=${hasFocus ? -1 : 0} onKeyDown=${onKeyDown} onfocusin=${onFocusIn}
        onfocusout=${() => setFocus(false)}>
      <${Folder} folder="" level=${1} tree=${{ open, setOpen, chosen, isKey, isConfined, report }} />
    </div>`;
}
