// The frame of the page: navigation, the cluster's health, and the view that the address names.
import { connect, repeatCalls, useCall, useConnection } from "./api.js";
import { link, parseLink } from "./format.js";
import { Icon } from "./parts/icons.js";
import { Failure, Loading, Notice } from "./parts/states.js";
import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";
import { Access } from "./views/access.js";
import { Keys } from "./views/keys.js";
import { Leases } from "./views/leases.js";
import { Load } from "./views/load.js";
import { Locks } from "./views/locks.js";
import { Overview, withSamples } from "./views/overview.js";
import { Usage } from "./views/usage.js";

const PERMISSIONS_MS = 3000;
const SECTIONS = [
  { title: "Overview", views: ["overview"], View: Overview },
  { title: "Keys", views: ["keys", "key"], View: Keys },
  { title: "Usage", views: ["usage"], View: Usage },
  { title: "Load", views: ["load"], View: Load },
  { title: "Leases", views: ["leases"], View: Leases },
  { title: "Locks", views: ["locks"], View: Locks },
  { title: "Users", views: ["users"], View: Access },
];

function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => addEventListener("hashchange", () => setHash(location.hash)), []);
  return parseLink(hash);
}

/** Asks who the user is and what it may do.  All views read their data again if it may read other keys. */
function useSession() {
  const call = useCall("hello", {}, { keeps: true, everyMs: PERMISSIONS_MS });
  const readable = call.data && JSON.stringify(call.data.readable);
  const seen = useRef();
  useEffect(() => {
    if (seen.current && readable && readable !== seen.current) repeatCalls();
    seen.current = readable ?? seen.current;
  }, [readable]);
  return call;
}

function ThemeSwitch() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const [chosen, setChosen] = useState(localStorage.getItem("theme"));
  const [isSystemDark, setSystemDark] = useState(system.matches);
  const theme = chosen ?? (isSystemDark ? "dark" : "light");
  const other = theme === "dark" ? "light" : "dark";
  useEffect(() => system.addEventListener("change", (event) => setSystemDark(event.matches)), []);
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
    dispatchEvent(new Event("theme"));
  }, [theme]);
  const choose = () => {
    localStorage.setItem("theme", other);
    setChosen(other);
  };
  const title = `Use the ${other} theme`;
  return html`<button class="quiet" title=${title} aria-label=${title} onClick=${choose}><${Icon} name=${other} /></button>`;
}

/** Red is kept for production.  Every other name gets a hue between yellow and violet, always the same. */
function hueOf(name) {
  if (/(?<![a-z]|(non|pre).)prod(uction)?(?![a-z])/i.test(name)) return 25;
  return 90 + (([...name].reduce((sum, character) => (sum * 31 + character.codePointAt(0)) % 9973, 0) * 137) % 220);
}

function Page({ isLost }) {
  const route = useRoute();
  const hello = useSession();
  const session = hello.data;
  const name = useCall("cluster", {}, { keeps: true }).data?.name ?? "";
  const overview = useCall("overview", {}, { reduce: withSamples }).data;
  const section = SECTIONS.find(({ views }) => views.includes(route.view)) ?? SECTIONS[0];
  const health = isLost ? { level: "bad", title: "Disconnected" } : overview?.health;
  useEffect(() => {
    document.title = `${name || "kvcluster"} · ${section.title} · ${health?.title ?? "Connecting"}`;
  }, [name, section, health?.title]);

  // The overview doesn't wait for the user's permissions, which can't be read without a quorum.
  const isReady = session || section.View === Overview;
  return html`
    <header class="top" style=${name ? { "--hue": String(hueOf(name)) } : {}}>
      <span class="brand">
        <img src="static/icon.svg" alt="kvcluster" width="26" height="26" />
        <h1 title="${name}, cluster ID ${overview?.cluster || "unknown"}">${name}</h1>
      </span>
      <nav aria-label="Sections">
        ${SECTIONS.map((each) => html`
          <a href=${link(each.views[0])} aria-current=${each === section ? "page" : undefined}>
            <${Icon} name=${each.views[0]} />${each.title}
          </a>`)}
      </nav>
      <div class="session">
        <span role="status">${health && html`<span class="badge dot ${health.level}">${health.title}</span>`}</span>
        ${session?.user && html`<span class="badge user">${session.user}</span>`}
        ${session && html`<span class="badge">${session.can_write ? "Can write" : "Read-only"}</span>`}
        <${ThemeSwitch} />
      </div>
    </header>
    <main class=${isLost ? "stale" : ""}>
      ${isLost && html`
        <${Notice} level="bad">
          The connection to <code>kvctl ui</code> is lost. If you have started it again, open its new address.
        <//>`}
      ${!isLost && overview?.has_quorum === false && section.View !== Overview && html`
        <${Notice} level="warning">No majority of the members answers. What you see here may be out of date.<//>`}
      ${!isLost && overview?.is_login_refused && section.View !== Overview && html`
        <${Notice} level="warning"><b>${health.title}.</b> What you see here may be out of date. ${health.text}<//>`}
      ${isReady
        ? html`<${section.View} route=${route} session=${session} overview=${overview} />`
        : html`<${Failure} call=${hello} />${!hello.error && html`<${Loading} />`}`}
    </main>`;
}

function App() {
  const { count, isLost } = useConnection();
  return count || isLost ? html`<${Page} isLost=${isLost} />` : html`<${Loading} />`;
}

connect();
render(html`<${App} />`, document.getElementById("app"));
