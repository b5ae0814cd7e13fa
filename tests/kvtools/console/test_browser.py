"""The console in Chromium, on kvnode and on etcd.

A new page costs a second of CPU time, so the tests of a cluster share one.
"""

import re
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
from kvclient import Client, KvClientError
from kvclient.txn import op_put
from kvtest.commands import Finished, call_kvctl
from kvtest.console import CHROMIUM, NO_CHROMIUM, Console, chromium, new_page, running_console
from kvtest.kubernetes_samples import recorded
from kvtest.processes import ClusterProcesses
from kvtest.teams import PREFIX, shared_cluster
from kvtest.terminal import in_terminal
from kvtest.waiting import DEADLINE_S, wait_until
from playwright.sync_api import Browser, Locator, Page, expect

pytestmark = pytest.mark.skipif(not CHROMIUM, reason=NO_CHROMIUM)

MARKUP = "<img src=x onerror=alert(1)><script>alert(2)<\\script>\"'&amp;${1}%41#?"


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=60_000)
    with chromium() as started:
        yield started


@pytest.fixture(scope="module")
def cluster(
    request: pytest.FixtureRequest, new_cluster: Callable[..., ClusterProcesses]
) -> Iterator[ClusterProcesses]:
    """Three members if the run has nightly tests, which kill some.  Otherwise one, which costs less."""
    is_nightly = any(each.get_closest_marker("nightly") for each in request.session.items)
    with new_cluster(3 if is_nightly else 1) as members:
        yield members


@pytest.fixture(scope="module")
def kv(cluster: ClusterProcesses) -> Iterator[Client]:
    with Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        yield client


@pytest.fixture(scope="module")
def console(cluster: ClusterProcesses) -> Iterator[Console]:
    with running_console(cluster.endpoints, "--write", "--cluster-name=production") as running:
        yield running


@pytest.fixture(scope="module")
def shared_page(browser: Browser, console: Console) -> Iterator[tuple[Page, list[str]]]:
    faults: list[str] = []
    with new_page(browser, reduced_motion="reduce") as page:
        page.on("pageerror", lambda error: faults.append(str(error)))
        # The browser logs what the content security policy blocks.
        page.on("console", lambda message: message.type == "error" and faults.append(message.text))
        page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
        page.on("request", lambda sent: console.origin in sent.url or faults.append(sent.url))
        page.goto(f"{console.address}#users:")
        yield page, faults


@pytest.fixture
def page(shared_page: tuple[Page, list[str]]) -> Iterator[Page]:
    page, faults = shared_page
    faults.clear()
    yield page
    go(page, "users")  # which resets the other views
    expect(page.get_by_text("No users")).to_be_visible()
    # An answer may be under way when a test closes the socket.
    assert not [fault for fault in faults if "received after close" not in fault]


def go(page: Page, view: str, key: str | bytes = "") -> None:
    page.evaluate("hash => { location.hash = hash }", f"{view}:{quote(key)}")


def item(page: Page, key: str) -> Locator:
    return page.get_by_role("tree").get_by_title(key, exact=True)


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True)


def region(page: Page, name: str) -> Locator:
    return page.get_by_role("region", name=name, exact=True)


def kvctl(cluster: ClusterProcesses, *arguments: str) -> Finished:
    patient = ("--dial-timeout=60s", "--command-timeout=60s")
    with ThreadPoolExecutor() as pool:  # Playwright's event loop runs in this thread.
        return pool.submit(call_kvctl, cluster.endpoints, *patient, *arguments).result()


def edit(page: Page, key: str) -> Locator:
    go(page, "key", key)
    expect(page.get_by_role("heading", name=key)).to_be_visible()
    button(page, "Edit").click()
    expect(page.get_by_label("New value")).to_be_focused()
    return page.get_by_label("New value")


def retype(page: Page, text: str) -> None:
    page.get_by_label("New value").press("Control+a")
    page.keyboard.insert_text(text)


def save(page: Page) -> None:
    button(page, "Review changes").click()
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_be_hidden()


def test_keys_are_browsed_by_keyboard_and_follow_changes(page: Page, kv: Client) -> None:
    kv.put("app/a/settings", '{"id":9007199254740993,"on":true}')
    kv.put("app/b", "plain")
    go(page, "keys")
    expect(item(page, "app/").locator(".count")).to_have_text("2")
    go(page, "keys", "app/a/")
    expect(item(page, "app/a/")).to_be_visible()
    item(page, "app/").focus()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowRight")
    expect(item(page, "app/a/settings")).to_be_visible()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Enter")
    expect(region(page, "Value")).to_have_text('{\n  "id": 9007199254740993,\n  "on": true\n}')
    for form, text in (
        ("YAML", "id: 9007199254740993"),
        ("Hex", "00000000  7b 22 69 64"),
        ("Text", '{"id":9'),
    ):
        button(page, form).click()
        expect(region(page, "Value")).to_contain_text(text)

    kv.put("app/a/settings", "changed")
    kv.put("app/c", "new")
    kv.delete("app/b")
    expect(region(page, "Value")).to_have_text("changed")
    expect(item(page, "app/c")).to_be_visible()
    expect(item(page, "app/b")).to_be_hidden()

    page.keyboard.press("/")
    page.keyboard.type("CHANGED")
    page.get_by_label("Where to search").select_option("values")
    button(page, "Search").click()
    expect(region(page, "Matches").get_by_role("link")).to_have_text(["app/a/settings"])


def test_history_shows_differences_and_outlives_a_deletion(page: Page, kv: Client, has_times: bool) -> None:
    for size in (1, 2, 3):
        kv.put("history", f'{{"name": "db", "size": {size}}}')
    go(page, "key", "history")
    button(page, "History").click()
    expect(page.locator(".removed, .added")).to_have_text(['- "size": 2', '+ "size": 3'])
    expect(page.locator(".versions time")).to_have_count(3 if has_times else 0)
    page.get_by_label("Compare with").select_option(index=1)
    expect(page.locator(".removed, .added")).to_have_text(['- "size": 1', '+ "size": 3'])
    kv.delete("history")
    expect(page.get_by_text("This key was deleted")).to_be_visible()
    page.get_by_role("button", name="Version 1 ").click()
    expect(region(page, "Value")).to_contain_text('"size": 1')


def test_history_leads_to_the_versions_before_a_deletion(page: Page, kv: Client) -> None:
    for value in "first", "edited":
        kv.put("reborn", value)
    kv.delete("reborn")
    kv.put("reborn", "again")
    go(page, "key", "reborn")
    page.get_by_text("History", exact=True).click()
    versions = page.get_by_role("group", name="Versions")
    expect(versions).to_contain_text("created again here, after its deletion")
    button(page, "Versions before the deletion").click()
    expect(versions).to_contain_text("Version 2")
    expect(versions).to_contain_text("The key was created here")
    expect(region(page, "Details")).to_contain_text("edited")


def test_an_edit_shows_a_conflict_and_keeps_the_lease(page: Page, kv: Client) -> None:
    kv.put("edited", "first", ttl_s=3600)
    lease_id = kv.get("edited").lease_id
    expect(edit(page, "edited")).to_have_text("first")
    retype(page, "mine")
    button(page, "Review changes").click()
    expect(page.locator(".removed, .added")).to_have_text(["- first", "+ mine"])
    kv.put("edited", "theirs", lease_id=lease_id)
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("This key was changed in the meantime")
    expect(page.locator(".removed, .added")).to_have_text(["- theirs", "+ mine"])
    button(page, "Save anyway").dispatch_event("click", {"detail": 2})  # the rest of a double click
    expect(page.locator("[aria-busy=true]")).to_have_count(0)
    assert kv.get("edited").text == "theirs"
    button(page, "Save anyway").click()
    expect(region(page, "Value")).to_have_text("mine")
    assert kv.get("edited").lease_id == lease_id

    kv.put(f"jobs/{lease_id:x}", "worker-1", lease_id=lease_id)
    page.get_by_role("link", name=f"{lease_id:x}").click()
    expect(page.get_by_role("timer")).to_have_text(re.compile(r"\d+ (min|h)"))
    go(page, "locks")
    expect(page.get_by_role("row", name="worker-1")).to_contain_text("holder")
    since = page.get_by_role("row", name="worker-1").locator("time")
    expect(since).to_have_text(re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|revision [\d,]+"))
    expect(page.get_by_role("row", name="worker-1")).to_contain_text(re.compile(r"(min|h|s) left"))
    kv.put("people/alice", "")
    kv.put(f"people/{lease_id:x}", "worker-2", lease_id=lease_id)
    expect(page.get_by_role("row", name="worker-2")).to_contain_text(
        re.compile(r"waiter 1\s*waits for people/alice")
    )


@pytest.mark.parametrize(
    ("value", "ending"),
    [
        pytest.param("\ufeffa=1.10\r\n\tb=é \r\nc", "\r\n", id="CRLF"),
        pytest.param("a\r\nb\nc\rd\u2028\xa0\x1b😀", "\n", id="mixed", marks=pytest.mark.nightly),
    ],
)
def test_an_edit_changes_only_what_was_typed(page: Page, kv: Client, value: str, ending: str) -> None:
    kv.put("exact", value)
    field = edit(page, "exact")
    forms = page.get_by_role("group", name="Edit as")
    forms.get_by_text("Hex").click()
    expect(field).to_contain_text(value.encode()[:8].hex(" "))
    forms.get_by_text("Text").click()
    for key in ("Control+End", "x", "Enter", "y"):
        field.press(key)
    save(page)
    assert kv.get("exact").value == f"{value}x{ending}y".encode()


def test_enter_deletes_nothing_and_invisible_characters_are_named(page: Page, kv: Client) -> None:
    kv.put("blank ", "\ufeffa\xad\n\tb  c")
    go(page, "key", "blank ")
    expect(item(page, "blank\\x20")).to_be_visible()
    button(page, "Edit").click()
    for key in ("Enter", "Control+End", "ArrowLeft", "ArrowLeft", "Enter", "Control+Enter"):
        page.get_by_label("New value").press(key)
    expect(page.locator(".mark")).to_have_text(["BOM", "U+00AD", "SP"])
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert kv.get("blank ").text == "\n\ufeffa\xad\n\tb \n\t c"


def test_a_held_enter_does_not_skip_the_review(page: Page, kv: Client) -> None:
    go(page, "keys", "held")
    button(page, "New key").click()
    page.get_by_label("Key", exact=True).focus()
    page.keyboard.down("Enter")
    expect(button(page, "Save")).to_be_focused()
    page.keyboard.down("Enter")
    page.keyboard.up("Enter")
    button(page, "Back to the editor").click()
    button(page, "Cancel").click()
    assert kv.get("held") is None


def withhold_answer(page: Page, call: str) -> None:
    """From this call on, the page hears nothing until `deafSocket` is closed."""
    script = """call => {
        const { send } = WebSocket.prototype;
        WebSocket.prototype.send = function (text) {
            if (JSON.parse(text).call === call) {
                WebSocket.prototype.send = send;
                window.deafSocket = Object.assign(this, { onmessage: null });
            }
            send.call(this, text);
        };
    }"""
    page.evaluate(script, call)


def test_a_write_without_an_answer_is_not_reported_as_failed(page: Page, kv: Client) -> None:
    kv.put("unanswered", "first")
    edit(page, "unanswered")
    retype(page, "second")
    withhold_answer(page, "put")
    for name in ("Review changes", "Save", "Back to the editor"):
        button(page, name).click()
    page.keyboard.press("Escape")
    wait_until(lambda: kv.get("unanswered").text == "second", what="the value is saved")
    page.evaluate("deafSocket.close()")
    expect(page.get_by_role("dialog")).to_contain_text("The key has this value already")
    button(page, "Done").click()
    expect(region(page, "Value")).to_have_text("second")
    expect(button(page, "Continue editing")).to_be_hidden()

    withhold_answer(page, "copy")
    button(page, "Rename…").click()
    page.get_by_label("New name").fill("renamed")
    button(page, "Rename").click()
    wait_until(lambda: kv.get("renamed") is not None, what="the key is renamed")
    page.evaluate("deafSocket.close()")
    expect(page.get_by_text("This key was deleted")).to_be_visible()
    button(page, "Rename").click()
    expect(page.get_by_role("dialog")).to_contain_text(re.compile("wrote nothing.*may have been applied"))


@pytest.mark.nightly
def test_a_repeated_deletion_spares_a_key_that_was_written_since(page: Page, kv: Client) -> None:
    kv.put("again", "first")
    go(page, "key", "again")
    withhold_answer(page, "delete")
    button(page, "Delete…").click()
    button(page, "Delete 1 key").click()
    wait_until(lambda: kv.get("again") is None, what="the key is deleted")
    kv.put("again", "second")
    page.evaluate("deafSocket.close()")
    expect(page.locator("pre.code")).to_have_text("second")
    button(page, "Delete 1 key").click()
    expect(page.get_by_role("dialog")).to_contain_text("deleted nothing")
    assert kv.get("again").text == "second"


def test_a_compacted_version_does_not_show_another_s_changes(
    page: Page, kv: Client, cluster: ClusterProcesses
) -> None:
    revisions = [kv.put("compacted", value) for value in "abc"]
    go(page, "key", "compacted")
    button(page, "History").click()
    expect(page.locator(".added")).to_have_text("+ c")
    assert kvctl(cluster, "compaction", str(revisions[-1])).code == 0
    page.get_by_role("button", name="Version 2 ").click()
    expect(page.get_by_role("alert")).to_contain_text("compacted in the meantime")
    expect(region(page, "Difference")).to_be_hidden()


def test_formatting_json_changes_only_blanks(page: Page, kv: Client) -> None:
    kv.put("dense.json", '{"a":[1.10,9007199254740993],"a":"x,{"}\r\n')
    field = edit(page, "dense.json")
    expect(field).to_contain_text("1.10")
    button(page, "Format").click()
    expect(field).to_contain_text('"a": [')
    save(page)
    lines = ["{", '  "a": [', "    1.10,", "    9007199254740993", "  ],", '  "a": "x,{"', "}", ""]
    assert kv.get("dense.json").text.split("\r\n") == lines


def test_a_draft_outlasts_escape_and_broken_json_gets_a_warning(page: Page, kv: Client) -> None:
    kv.put("draft", '{"price":\n1.10}')
    field = edit(page, "draft")
    expect(field.get_by_text("1.10")).to_have_css("color", "rgb(149, 90, 0)")
    for key in ("End", "ArrowLeft", "Shift+ArrowRight", "Shift+ArrowRight", "Space"):
        field.press(key)
    expect(page.get_by_role("dialog")).to_contain_text("not valid JSON. Line 1, column 10")
    page.keyboard.press("Escape")
    expect(button(page, "Continue editing")).to_be_visible()
    go(page, "users")
    expect(page.get_by_text("No users")).to_be_visible()
    assert not page.evaluate("dispatchEvent(new Event('beforeunload', {cancelable: true}))")
    edit(page, "draft").press("Control+Enter")
    button(page, "Save anyway").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    expect(button(page, "Continue editing")).to_be_hidden()
    assert kv.get("draft").text == '{"price" 1.10}'


def test_a_key_is_restored_renamed_and_given_a_ttl(page: Page, kv: Client) -> None:
    kv.put("moved/a", b"\xff\r\n")
    kv.put("moved/a", "second")
    go(page, "key", "moved/a")
    button(page, "History").click()
    page.get_by_role("button", name="Version 1 ").click()
    button(page, "Restore this version").click()
    button(page, "Restore").click()
    expect(page.locator(".facts")).to_contain_text("Version3")
    button(page, "Rename…").click()
    page.get_by_label("New name").fill("moved/b")
    button(page, "Rename").click()
    expect(page.locator(".facts")).to_contain_text("Version1")
    button(page, "TTL…").click()
    page.get_by_label("Seconds").fill("7000")
    button(page, "Set TTL").click()
    expect(page.get_by_role("timer")).to_contain_text("1 h")
    assert [(each.key, each.value) for each in kv.get_prefix("moved/")] == [("moved/b", b"\xff\r\n")]


def test_an_export_is_the_file_of_kvctl(page: Page, kv: Client, cluster: ClusterProcesses) -> None:
    kv.put("saved/é", "1.10\r\n😀")
    kv.put(b"saved/\xff", b"\x00\xfe")
    go(page, "keys", "saved/")
    button(page, "Export…").click()
    for form in ("yaml", "json"):
        button(page, form.upper()).click()
        with page.expect_download() as saved:
            button(page, "Export").click()
        expect(page.get_by_role("dialog")).to_contain_text("Exported 2 keys")
        assert saved.value.suggested_filename.endswith(form)
        assert saved.value.path().read_bytes() == kvctl(cluster, "export", "saved/", "--format", form).stdout


@pytest.mark.nightly
def test_a_key_is_created_copied_and_restored_after_its_deletion(page: Page, kv: Client) -> None:
    go(page, "keys", "made/")
    button(page, "New key").click()
    page.get_by_label("Key", exact=True).fill("made/a")
    retype(page, "[1.10]")
    save(page)
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    button(page, "Copy value").click()
    expect(button(page, "Copied")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == "[1.10]"
    kv.delete("made/a")
    button(page, "Restore this version").click()
    button(page, "Restore").click()
    button(page, "Copy to…").click()
    page.get_by_label("New name").fill("made/b")
    button(page, "Copy").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert [each.text for each in kv.get_prefix("made/")] == ["[1.10]"] * 2


@pytest.mark.nightly
def test_a_user_with_one_prefix_is_told_what_each_page_covers(
    browser: Browser, new_cluster: Callable[..., ClusterProcesses], has_times: bool
) -> None:
    with new_cluster(flags={"bcrypt-cost": "4"}) as cluster, new_page(browser) as page:
        with Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as admin:
            for key in ("shop/own/session", "shop/fixed", "other"):
                admin.put(key, "x", ttl_s=3600)
        for command in (
            *("user add root:r", "user add shop:s", "role add shop", "user grant-role shop shop"),
            "role grant-permission shop read shop/ --prefix",
            "role grant-permission shop write shop/own/ --prefix",
            "auth enable",
        ):
            assert kvctl(cluster, *command.split()).code == 0
        with running_console(cluster.endpoints, "--write", "--user=shop:s") as console:
            loaded: list[str] = []
            page.on("request", lambda sent: loaded.append(sent.url))
            page.goto(console.address)
            for view, key, text, writes in (
                ("overview", "", "Healthy", []),
                ("key", "shop/fixed", "Expires in", []),
                ("key", "shop/own/session", "Expires in", ["Edit", "Delete…"]),
                ("keys", "shop/", "Only keys that you may read", ["New key"]),
                ("keys", "shop/own/", "Only keys that you may read", ["New key", "Delete…"]),
                ("usage", "", "in 2 keys", []),
                ("load", "", "This names only you" if has_times else "counts no load", []),
                ("leases", "", "shop/own/session", []),
                ("locks", "", "No locks among your keys", []),
                ("users", "", "These are your own roles", []),
            ):
                go(page, view, key)
                expect(page.get_by_role("main")).to_contain_text(text)
                expect(page.get_by_role("button", name=re.compile("Edit|New key|Delete"))).to_have_text(
                    writes
                )
                expect(page.get_by_role("alert")).to_have_count(int(view == "load" and not has_times))
            assert not [url for url in loaded if "codemirror" in url]


@pytest.mark.nightly
def test_a_deletion_takes_no_more_keys_than_it_has_announced(page: Page, kv: Client) -> None:
    for key in ("old/1", "old/deep/2", "older"):
        kv.put(key, "x")
    go(page, "keys", "old/")
    button(page, "Delete…").click()
    expect(page.get_by_role("dialog")).to_contain_text("This deletes 2 keys")
    kv.put("old/3", "x")
    button(page, "Delete 2 keys").click()
    expect(page.get_by_role("alert")).to_contain_text("deleted nothing")
    button(page, "Delete 3 keys").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert [record.key for record in kv.get_prefix("old")] == ["older"]


def test_markup_stays_text(page: Page, kv: Client) -> None:
    key = f"odd//{MARKUP}"
    kv.put(key, MARKUP)
    go(page, "key", key)
    expect(region(page, "Value")).to_have_text(MARKUP)
    expect(item(page, key)).to_have_text(MARKUP)
    go(page, "usage", "odd/")
    expect(region(page, "Largest keys").get_by_role("link", name=key)).to_be_visible()
    assert page.locator("main img, main script").count() == 0


@pytest.mark.nightly
def test_a_key_with_many_slashes_opens_only_a_few_folders(page: Page, kv: Client) -> None:
    kv.put("deep" + "/" * 5000, "")
    go(page, "keys", "deep//")
    expect(item(page, "deep" + "/" * 9)).to_have_attribute("aria-expanded", "false")
    expect(item(page, "deep" + "/" * 9).locator(".count")).to_have_text("1")
    assert item(page, "deep" + "/" * 10).count() == 0


@pytest.mark.nightly
def test_a_binary_key_is_edited_and_downloaded(page: Page, kv: Client) -> None:
    binary = b"odd/\xfd\x00\xc3\xa9"
    kv.put(binary, b"\xff\r\n")
    go(page, "keys", "odd/")
    item(page, "odd/\\xfd\\x00é").click()
    button(page, "Edit").click()
    expect(page.get_by_label("New value")).to_have_text("ff 0d 0a ")
    page.get_by_role("dialog").get_by_role("button", name="Text").click()
    expect(page.get_by_role("alert")).to_contain_text("These bytes are not text")
    retype(page, "fe 0d0a")
    save(page)
    expect(region(page, "Value")).to_contain_text("fe 0d 0a")
    with page.expect_download() as saved:
        button(page, "Download").click()
    assert saved.value.path().read_bytes() == kv.get(binary).value == b"\xfe\r\n"


@pytest.mark.nightly
def test_a_pod_is_decoded_and_a_secret_is_masked(page: Page, kv: Client) -> None:
    key = "/registry/pods/shop/checkout-0"
    kv.put(key, recorded()[key])
    go(page, "key", key)
    expect(region(page, "Value")).to_contain_text("image: shop/checkout:2.4.1")

    kv.put("secret", '{"apiVersion":"v1","kind":"Secret","data":{"password":"aGlkZGVu"}}')
    go(page, "key", "secret")
    expect(region(page, "Value")).to_contain_text("password: ••••")
    button(page, "Edit").click()
    page.get_by_role("dialog").get_by_role("button", name="Reveal").click()
    expect(page.get_by_label("New value")).to_contain_text("aGlkZGVu")
    button(page, "Cancel").click()
    expect(region(page, "Value")).to_contain_text("password: aGlkZGVu")
    # The data is gone before the server can answer.
    masks = "async button => { button.click(); await null; return document.body.textContent }"
    assert "aGlkZGVu" not in button(page, "Mask").evaluate(masks)
    expect(region(page, "Value")).to_contain_text("password: ••••")


@pytest.mark.nightly
def test_a_long_folder_is_paged_in_a_narrow_dark_window(page: Page, kv: Client) -> None:
    kv.txn(success=[op_put(f"long/{number:03d}", "x") for number in range(120)])
    page.set_viewport_size({"width": 360, "height": 640})
    button(page, "Use the dark theme").click()
    go(page, "keys", "long/")
    page.get_by_role("treeitem", name="Show more").click()
    item(page, "long/119").click()
    expect(region(page, "Value")).to_have_text("x")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    for view, title in (("usage", "What fills my store?"), ("overview", "Members")):
        go(page, view)
        table = region(page, title).locator(".scrolls")
        expect(table.locator("td").first).to_be_visible()
        assert table.evaluate("box => box.scrollWidth - box.clientWidth") == 0
    button(page, "Use the light theme").click()
    page.set_viewport_size({"width": 1280, "height": 800})


def test_the_overview_shows_health_and_traffic(page: Page) -> None:
    go(page, "overview")
    expect(region(page, "Health")).to_contain_text("Healthy")
    expect(page.get_by_role("heading", level=1)).to_have_text("production")
    expect(page).to_have_title(re.compile("^production"))
    expect(region(page, "Traffic")).to_contain_text(re.compile(r"Reads [\d.,]+/s\s*Writes [\d.,]+/s"))


@pytest.mark.nightly
def test_the_overview_shows_a_killed_leader(page: Page, cluster: ClusterProcesses, kv: Client) -> None:
    go(page, "overview")
    expect(region(page, "Health")).to_contain_text("3 of 3 members answer")
    leader = cluster.leader()
    leader.kill()
    try:
        expect(page.get_by_role("row", name=leader.client_url)).to_contain_text("no answer")
        expect(region(page, "Leader").locator("strong")).to_have_text(re.compile(rf"^(?!{leader.name})m\d"))
        expect(region(page, "Health")).to_contain_text("Degraded")
    finally:
        cluster.start()
    expect(region(page, "Health")).to_contain_text("Healthy")
    kv.get("any")  # A write on the old connection would have an unknown result.


@pytest.mark.nightly
def test_keys_can_be_read_without_a_quorum(page: Page, cluster: ClusterProcesses, kv: Client) -> None:
    revision = kv.put("stale", "still here")
    wait_until(lambda: cluster[2].status().header.revision >= revision, what="the last member has the key")
    try:
        cluster[0].kill()
        cluster[1].kill()
        expect(page.get_by_role("status").filter(has_text="No leader")).to_be_visible()
        go(page, "key", "stale")
        expect(page.get_by_text("may be out of date")).to_be_visible()
        expect(region(page, "Value")).to_have_text("still here")
    finally:
        cluster.start()
    expect(page.get_by_role("status").filter(has_text="Healthy")).to_be_visible()
    kv.get("any")  # A write on the old connection would have an unknown result.


@pytest.mark.nightly
def test_a_page_needs_the_token_and_the_console_s_own_origin(browser: Browser, console: Console) -> None:
    opens = """address => new Promise(resolve => {
        const socket = new WebSocket(address);
        socket.onopen = () => resolve(true);
        socket.onclose = () => resolve(false);
    })"""
    api = console.api.replace("http:", "ws:")
    with new_page(browser) as page:
        assert page.goto(console.origin).status == 403
        assert not page.evaluate(opens, api.partition("?")[0])
        assert page.evaluate(opens, api)
        page.goto("about:blank")
        assert not page.evaluate(opens, api)


def test_a_team_sees_its_quota_and_gets_its_prefix_for_a_new_key(
    browser: Browser, tmp_path, monkeypatch
) -> None:
    with shared_cluster(tmp_path) as team, Client(team.cluster.endpoints, tls=team.root_tls) as root:
        wait_until(lambda: root.quotas.set(PREFIX, max_keys=2) is None, ignoring=KvClientError)
        root.put(f"{PREFIX}a", "1")
        monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(team.secret))
        with (
            running_console([(team.secret / "endpoints").read_text()], "--write") as console,
            new_page(browser) as page,
        ):
            page.goto(console.address)
            page.get_by_text("Quota of /billing/: 50% used, 1 of 2 keys").wait_for()
            page.get_by_role("link", name="Keys", exact=True).click()
            page.get_by_role("button", name="New key").click()
            expect(page.get_by_label("Key", exact=True)).to_have_value(PREFIX)


def search(page: Page, text: str, mode: str = "names") -> Locator:
    page.get_by_label("Search keys").fill(text)
    page.get_by_label("Where to search").select_option(mode)
    button(page, "Search").click()
    return region(page, "Matches")


def test_a_search_is_repeated_or_says_that_it_is_outdated(page: Page, kv: Client) -> None:
    kv.put("again/other", "")
    go(page, "keys")
    expect(item(page, "again/")).to_be_visible()
    matches = search(page, "latecomer")
    expect(matches).to_contain_text("Nothing found")
    kv.put("again/latecomer", "")
    expect(page.get_by_text("Keys have changed since this search")).to_be_visible()
    button(page, "Search").click()
    matches.get_by_role("link", name="again/latecomer").click()
    button(page, "Rename…").click()
    page.get_by_label("New name").fill("again/latecomer2")
    button(page, "Rename").click()
    expect(matches.get_by_role("link")).to_have_text(["again/latecomer2"])


def test_a_search_names_skipped_secrets_and_takes_a_whole_name_in_a_folder(page: Page, kv: Client) -> None:
    kv.put("j/a", "apiVersion: v1\nkind: Secret\nstringData: {word: needle}\n")
    go(page, "keys", "j/")
    page.get_by_label("Search keys").fill("x")
    page.get_by_label("Only in j/").check()
    for word in "needle", "absent":
        expect(search(page, word, "values")).to_contain_text("Nothing found")
        expect(page.get_by_text("The values of 1 Secret were not searched")).to_be_visible()
    for start in "j/a", "a":
        expect(search(page, start, "prefix").get_by_role("link")).to_have_text(["j/a"])


def test_many_matches_have_pages_and_a_far_key_is_selected_in_the_tree(page: Page, kv: Client) -> None:
    for first in range(0, 300, 100):
        kv.txn(success=[op_put(f"far/{number:03}", "") for number in range(first, first + 100)])
    go(page, "key", "far/250")
    expect(item(page, "far/250")).to_have_attribute("aria-selected", "true")
    page.get_by_role("treeitem", name="Back to the first entries").click()
    expect(item(page, "far/000")).to_be_visible()
    matches = search(page, "far/", "prefix")
    button(page, "Next matches").click()
    expect(matches).to_contain_text("Matches 201 to 300, in 300 keys")
    button(page, "Previous matches").click()
    expect(matches).to_contain_text("Matches 1 to 200, in the first 200 keys")
    kv.delete_prefix("far/")


def test_deleting_a_folder_spares_a_key_that_was_just_edited(page: Page, kv: Client) -> None:
    kv.put("edited/a", "old")
    go(page, "keys", "edited/")
    expect(item(page, "edited/a")).to_be_visible()
    page.get_by_label("Live changes").uncheck()
    button(page, "Delete…").click()
    expect(button(page, "Delete 1 key")).to_be_enabled()
    kv.put("edited/a", "new")
    button(page, "Delete 1 key").click()
    expect(page.get_by_role("alert")).to_contain_text("deleted nothing")
    assert kv.get("edited/a").text == "new"
    button(page, "Delete 1 key").click()
    expect(item(page, "edited/")).to_be_hidden()  # although live changes are off
    assert kv.get("edited/a") is None


def test_a_lease_shows_all_its_keys_and_is_found_by_its_decimal_id(page: Page, kv: Client) -> None:
    with kv.lease(600) as lease:
        for number in range(8):
            kv.put(f"eight/{number}", "", lease=lease)
        go(page, "leases")
        button(page, "and 3 more").click()
        expect(page.get_by_role("link", name="eight/")).to_have_count(8)
        page.get_by_label("Lease ID").fill("none")
        expect(page.get_by_text("No such lease")).to_be_visible()
        page.get_by_label("Lease ID").fill(str(lease.id))
        expect(page.get_by_role("link", name="eight/")).to_have_count(8)


def test_a_deleted_key_shows_its_last_value_and_can_be_restored(page: Page, kv: Client, cluster) -> None:
    assert kvctl(cluster, "compaction", str(kv.put("gone", "first"))).code == 0
    kv.delete("gone")
    kv.put("gone", "last")
    kv.delete("gone")
    go(page, "key", "gone")
    expect(region(page, "Value")).to_have_text("last")
    button(page, "Restore this version").click()
    button(page, "Restore").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert kv.get("gone").text == "last"


def paste(page: Page, text: str) -> None:
    page.get_by_label("New value").evaluate(
        """(field, text) => {
            const clipboardData = new DataTransfer();
            clipboardData.setData("text/plain", text);
            const options = { clipboardData, bubbles: true, cancelable: true };
            field.dispatchEvent(new ClipboardEvent("paste", options));
        }""",
        text,
    )


@pytest.mark.parametrize("text", ["a\r\nb\r\nc", "a\r\nb\nc"], ids=["CRLF", "mixed"])
def test_a_new_key_keeps_pasted_line_endings_and_a_stored_one_its_own(page: Page, kv: Client, text) -> None:
    kv.delete("pasted/a")
    go(page, "keys", "pasted/")
    button(page, "New key").click()
    page.get_by_label("Key", exact=True).fill("pasted/a")
    paste(page, text)
    expect(page.get_by_label("New value")).to_be_focused()
    page.keyboard.type("d")
    save(page)
    assert kv.get("pasted/a").text == text + "d"
    kv.put("pasted/b", "x\ny")
    edit(page, "pasted/b").press("Control+a")
    paste(page, text)
    save(page)
    assert kv.get("pasted/b").text == "a\nb\nc"


def test_an_escape_is_a_byte_in_a_key_and_stays_text_in_a_value(page: Page, kv: Client) -> None:
    go(page, "keys", "escaped/")
    button(page, "New key").click()
    page.get_by_label("Key", exact=True).fill(r"escaped/\x00")
    retype(page, r"\x00")
    save(page)
    assert kv.get(b"escaped/\x00").value == rb"\x00"


def test_usage_says_when_it_was_read_and_sizes_have_one_unit(page: Page, kv: Client, has_times: bool) -> None:
    kv.put("used/a", "x" * 1994)
    go(page, "usage", "used/")
    expect(page.get_by_text("2 kB in 1 key")).to_be_visible()
    kv.put("used/b", "x" * 994)
    expect(page.get_by_text("As of ")).to_be_visible()
    button(page, "Read again").click()
    expect(page.get_by_text("3 kB in 2 keys")).to_be_visible()
    for view in ["overview", "load"] if has_times else ["overview"]:
        go(page, view)
        expect(page.get_by_role("main")).to_contain_text("2.1 GB")


@pytest.mark.parametrize("login", [(), ("--user=root:r",)], ids=["none", "changed"])
@pytest.mark.sample(5)
def test_a_refused_login_is_not_shown_as_a_lost_quorum(browser: Browser, new_cluster, login) -> None:
    with (
        new_cluster(flags={"bcrypt-cost": "4"}) as cluster,
        running_console(cluster.endpoints, *login) as console,
        new_page(browser) as page,
    ):
        page.goto(f"{console.address}#users:")
        expect(page.get_by_text("No users")).to_be_visible()
        assert kvctl(cluster, "user", "add", "root:other").code == 0
        expect(page.get_by_role("cell", name="root")).to_be_visible()
        assert kvctl(cluster, "auth", "enable").code == 0
        expect(page.get_by_role("status").filter(has_text="Login refused")).to_be_visible()
        expect(page.get_by_role("main")).to_contain_text("Start the console again")
        expect(page.get_by_role("main")).not_to_contain_text("No majority")
        go(page, "overview")
        expect(region(page, "Leader")).not_to_contain_text("None")
        assert kvctl(cluster, "--user=root:other", "auth", "disable").code == 0
        expect(region(page, "Health")).to_contain_text("Healthy")


def test_the_browser_gets_a_private_file_that_leads_to_the_console(browser, single, tmp_path) -> None:
    (program := tmp_path / "browser").write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/arguments\n')
    program.chmod(0o755)
    variables = "DISPLAY=:99", f"BROWSER={program}", f"HOME={tmp_path}"
    command = ["env", *variables, sys.executable, "-m", "kvtools", "--endpoints", *single.endpoints, "ui"]
    with in_terminal(command) as terminal, new_page(browser) as page:
        url = wait_until(lambda: (tmp_path / "arguments").read_text().strip(), ignoring=FileNotFoundError)
        (file,) = tmp_path.glob("*.html")
        assert (url, file.stat().st_mode & 0o777) == (file.as_uri(), 0o600)
        page.goto(url)
        expect(region(page, "Health")).to_contain_text("Healthy")
        terminal.process.terminate()
        wait_until(lambda: not file.exists())
