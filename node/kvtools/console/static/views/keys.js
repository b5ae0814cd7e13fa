// The keys: a tree or search results on the left, and the chosen key or folder on the right.
import { useCall, useConnection } from "../api.js";
import { foldersOf, link, number } from "../format.js";
import { Checkbox, KeyLink, Path } from "../parts/controls.js";
import { Empty, Failure, Loading } from "../parts/states.js";
import { mayReadAll, mayWriteAll, mayWriteSome, newKeyIn } from "../permissions.js";
import { html, useState } from "../preact.js";
import { DeleteDialog } from "./actions.js";
import { DraftNotice, EditDialog } from "./editor.js";
import { ExportDialog } from "./export.js";
import { Record } from "./record.js";
import { Matches, SearchForm } from "./search.js";
import { Tree } from "./tree.js";

const KEPT_CHANGES = 200;
const SHOWN_CHANGES = 50;
const LEVELS = { created: "good", changed: "accent", deleted: "bad" };

const withLatest = (before, report) => ({
  ...report,
  latest: [...report.changes.toReversed(), ...(before?.latest ?? [])].slice(0, KEPT_CHANGES),
});

function FolderPane({ folder, live, isLive, session }) {
  const [dialog, setDialog] = useState(null);
  const [reveals, setReveals] = useState(false);
  const close = () => {
    setDialog(null);
    setReveals(false);
  };
  const changes = (live.data?.latest ?? []).filter(({ key }) => key.startsWith(folder)).slice(0, SHOWN_CHANGES);
  return html`
    <header>
      <h2>${folder ? html`<${Path} name=${folder} view="keys" />` : session.is_confined ? "Your keys" : "All keys"}</h2>
      <span class="tools">
        <a class="button" href=${link("usage", folder)}>What fills it?</a>
        ${mayReadAll(session, folder) && html`<button onClick=${() => setDialog("export")}>Export…</button>`}
        ${mayWriteSome(session, folder) && html`<button onClick=${() => setDialog("new")}>New key</button>`}
        ${folder && mayWriteAll(session, folder) && html`<button class="danger" onClick=${() => setDialog("delete")}>Delete…</button>`}
      </span>
    </header>
    ${!dialog && html`<${DraftNotice} name=${newKeyIn(session, folder)} isNew onOpen=${() => setDialog("new")} />`}
    ${changes.length
      ? html`
        <p class="caption"><span>Latest changes</span><span>Revision</span></p>
        <ul class="rows scrolls" aria-label="Latest changes">
          ${changes.map(({ key, kind, revision }) => html`
            <li key="${revision} ${key}">
              <span class="badge kind ${LEVELS[kind]}">${kind}</span>
              <${KeyLink} name=${key} />
              <span class="faint last">${number(revision)}</span>
            </li>`)}
        </ul>`
      : html`
        <${Empty} icon="keys" title="Choose a key to see its value">
          ${isLive ? "Changes in this folder appear here as they happen." : "Live changes are off."}
        <//>`}
    ${dialog === "new" && html`<${EditDialog} name=${newKeyIn(session, folder)} isNew reveals=${reveals} onReveal=${setReveals} onClose=${close} />`}
    ${dialog === "export" && html`<${ExportDialog} name=${folder} onClose=${close} />`}
    ${dialog === "delete" && html`<${DeleteDialog} name=${folder} isFolder onClose=${close} />`}`;
}

export function Keys({ route, session }) {
  const [isLive, setLive] = useState(true);
  const [query, setQuery] = useState(null);
  const live = useCall("changes", isLive ? {} : null, { reduce: withLatest });
  const [searches, setSearches] = useState(0);
  const search = (wanted) => {
    setQuery(wanted);
    setSearches(searches + 1);
  };
  const { writes } = useConnection();
  const isKey = route.view === "key" && route.key !== "";
  const folder = isKey ? (foldersOf(route.key).at(-1) ?? "") : route.key;
  // The tree is read after the watch has started, so that no change falls between them.
  const [wasWatching, setWasWatching] = useState(false);
  if (!wasWatching && (live.data || !live.isRunning)) setWasWatching(true);

  return html`
    <div class="split ${isKey ? "has-key" : ""}">
      <section class="card browser" aria-label="Keys">
        <${SearchForm} folder=${folder} onSearch=${search} />
        <${Failure} call=${live} />
        ${query && html`<${Matches} key="${searches} ${writes}" query=${query} chosen=${route.key} report=${live.data} onAgain=${() => search(query)} />`}
        <div class="scrolls" hidden=${!!query}>
          ${wasWatching ? html`<${Tree} chosen=${route.key} isKey=${isKey} isConfined=${session.is_confined} report=${live.data} />` : html`<${Loading} />`}
        </div>
        <footer>
          <${Checkbox} isChecked=${isLive} onChange=${setLive}>Live changes<//>
          ${!isLive && html`<span>Others' changes are not shown</span>`}
          ${session.is_confined && html`<span>Only keys that you may read</span>`}
        </footer>
      </section>
      <section class="card detail" aria-label="Details">
        ${isKey
          ? html`<${Record} key=${route.key} name=${route.key} folder=${folder} session=${session} />`
          : html`<${FolderPane} key=${folder} folder=${folder} live=${live} isLive=${isLive} session=${session} />`}
      </section>
    </div>`;
}
