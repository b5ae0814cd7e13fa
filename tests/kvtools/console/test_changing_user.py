"""The console of a user with one prefix, in Chromium, while that user's name and permissions change."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.parse import quote

import pytest
from kvclient import Client, prefix
from kvtest.console import CHROMIUM, NO_CHROMIUM, chromium, new_page, running_console
from kvtest.processes import ClusterProcesses
from kvtest.teams import PASSWORD, PREFIX, USER, Team, shared_cluster
from kvtest.waiting import DEADLINE_S
from playwright.sync_api import Browser, Locator, Page, expect

pytestmark = pytest.mark.skipif(not CHROMIUM, reason=NO_CHROMIUM)

PAGES = {
    "keys": "1 key",
    "usage": "in 1 key",
    "leases": "No leases",
    "locks": "No locks among your keys",
    "users": "These are your own roles",
}


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=60_000)
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    faults: list[str] = []
    with new_page(browser, reduced_motion="reduce") as opened:
        opened.on("pageerror", lambda error: faults.append(str(error)))
        yield opened
    assert not faults


def root_of(team: Team) -> Client:
    return Client(team.cluster.endpoints, tls=team.root_tls, timeout_s=DEADLINE_S)


def change_auth(team: Team, method: str, *arguments: object) -> None:
    async def change() -> None:
        async with team.root() as root:
            await getattr(root.auth, method)(*arguments)

    with ThreadPoolExecutor(1) as thread:  # Playwright's event loop runs in this one.
        thread.submit(asyncio.run, change()).result()


@contextmanager
def console_of(team: Team, monkeypatch: pytest.MonkeyPatch, *endpoints: str) -> Iterator[str]:
    with root_of(team) as root:
        root.put(f"{PREFIX}a", "local value")
        root.put("/private/a", "")
    if endpoints:
        team.fill(endpoints=",".join(endpoints))
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(team.secret))
    with running_console([(team.secret / "endpoints").read_text()], "--write") as console:
        yield console.address


@contextmanager
def frozen(cluster: ClusterProcesses) -> Iterator[None]:
    """Stop all members but the first."""
    for member in list(cluster)[1:]:
        member.pause()
    try:
        cluster[0].wait_leaderless()
        yield
    finally:
        for member in list(cluster)[1:]:
            member.resume()


def go(page: Page, view: str, key: str = "") -> None:
    page.evaluate("hash => { location.hash = hash }", f"{view}:{quote(key)}")


def item(page: Page, key: str) -> Locator:
    return page.get_by_role("tree").get_by_title(key, exact=True)


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True)


def test_all_pages_work_after_each_rotation(page: Page, tmp_path, monkeypatch) -> None:
    with shared_cluster(tmp_path) as team, console_of(team, monkeypatch) as address:
        for old, new in (USER, f"{USER}+next"), (f"{USER}+next", USER):
            if new == USER:
                change_auth(team, "delete_user", new)
            change_auth(team, "add_user", new, f"of {new}")
            change_auth(team, "grant_role", new, USER)
            team.fill(username=new, password=f"of {new}")
            change_auth(team, "change_password", old, f"no longer {PASSWORD}")
            if old == USER:  # for the first time
                page.goto(address)
            for view, text in PAGES.items():
                go(page, view)
                expect(page.get_by_role("main")).to_contain_text(text)
                expect(page.get_by_role("alert")).to_have_count(0)
            expect(page.get_by_role("banner").get_by_text(new, exact=True)).to_be_visible()


@pytest.mark.impatient
def test_a_first_visit_without_a_quorum_shows_local_keys(page: Page, tmp_path, monkeypatch) -> None:
    with (
        shared_cluster(tmp_path, 3) as team,
        console_of(team, monkeypatch, *team.cluster.endpoints[:1]) as address,
    ):
        with Client(team.cluster.endpoints[:1], tls=team.root_tls, timeout_s=DEADLINE_S) as first:
            assert first.get(f"{PREFIX}a")  # That member has applied the key now.
        with frozen(team.cluster):
            page.goto(f"{address}#keys:")
            expect(page.get_by_text("No majority")).to_be_visible()
            expect(item(page, f"{PREFIX}a")).to_be_visible()
            expect(page.get_by_role("heading", name="Your keys")).to_be_visible()
        expect(page.get_by_role("status").filter(has_text="Healthy")).to_be_visible()
        with root_of(team) as root:
            root.put(f"{PREFIX}b", "")
        expect(item(page, f"{PREFIX}b")).to_be_visible()
        expect(page.get_by_role("alert")).to_have_count(0)


def test_unknown_permissions_are_not_taken_for_all(page: Page, tmp_path, monkeypatch) -> None:
    with shared_cluster(tmp_path) as team:
        (team.secret / "password").unlink()
        change_auth(team, "delete_user", USER)
        with console_of(team, monkeypatch) as address:
            page.goto(f"{address}#keys:")
            expect(page.get_by_role("alert")).to_contain_text("can't find out which keys you may read")
            change_auth(team, "add_user", USER, PASSWORD)
            change_auth(team, "grant_role", USER, USER)
            expect(item(page, f"{PREFIX}a")).to_be_visible()


def test_a_granted_prefix_appears_is_live_and_goes(page: Page, tmp_path, monkeypatch) -> None:
    with shared_cluster(tmp_path) as team, console_of(team, monkeypatch) as address, root_of(team) as root:
        page.goto(f"{address}#keys:")
        expect(item(page, PREFIX)).to_be_visible()
        change_auth(team, "grant_permission", USER, "read", prefix("/private/"))
        expect(item(page, "/private/")).to_be_visible()
        root.put("/private/b", "")
        expect(item(page, "/private/")).to_contain_text("2")
        change_auth(team, "revoke_permission", USER, prefix("/private/"))
        expect(page.get_by_role("main")).not_to_contain_text("private")
        expect(page.get_by_role("tree")).to_contain_text("1 key")
        root.put(f"{PREFIX}c", "")
        expect(page.get_by_role("list", name="Latest changes")).to_contain_text(f"{PREFIX}c")
        expect(page.get_by_role("alert")).to_have_count(0)


def test_refusals_say_what_is_allowed(page: Page, tmp_path, monkeypatch) -> None:
    allowed = f"It may read and write the prefix '{PREFIX}'"
    with shared_cluster(tmp_path) as team, console_of(team, monkeypatch) as address:
        page.goto(f"{address}#keys:")
        expect(button(page, "New key")).to_be_visible()
        expect(button(page, "Export…")).to_have_count(0)
        go(page, "keys", PREFIX)
        expect(button(page, "Export…")).to_be_visible()
        go(page, "key", "/private/a")
        expect(page.get_by_role("alert")).to_contain_text(allowed)
        go(page, "key", f"{PREFIX}a")
        button(page, "Copy to…").click()
        page.get_by_role("dialog").get_by_role("textbox").fill("/private/copy")
        button(page, "Copy").click()
        expect(page.get_by_role("alert")).to_contain_text(allowed)
        page.keyboard.press("Escape")
        for key, size, text in ("/private/new", 1, allowed), (f"{PREFIX}large", 2_000_000, "1.5 MiB"):
            call = """async ([key, size]) => {
                const { ask } = await import("/static/api.js");
                const put = ask("put", { key, text: "x".repeat(size), revision: 0 });
                return put.catch((error) => error.message);
            }"""
            assert text in page.evaluate(call, [key, size])
