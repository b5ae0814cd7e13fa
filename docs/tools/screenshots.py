"""Takes the screenshots in docs/pictures from the console, on the cluster of `make ui`.

`make screenshots` runs this. It needs Chromium; the pictures use the fonts Inter and JetBrains Mono if
they are installed (Debian: chromium fonts-inter fonts-jetbrains-mono).
"""

import sys

from kvtest.console import CHROMIUM, NO_CHROMIUM, chromium, new_page, running_console
from kvtest.documents import ROOT
from playwright.sync_api import Page
from ui import PASSWORD, demo_cluster

FOLDER = ROOT / "docs/pictures"
CHART_MS = 45_000


def save(page: Page, name: str) -> None:
    page.screenshot(path=FOLDER / f"{name}.png", scale="css" if name.endswith("narrow") else "device")


def save_overview(page: Page, address: str) -> None:
    usual = page.viewport_size
    page.set_viewport_size({"width": 1200, "height": 830})  # ends below the table of members
    page.goto(address)
    page.wait_for_timeout(CHART_MS)
    save(page, "console")
    page.set_viewport_size(usual)


def save_load(page: Page, address: str) -> None:
    usual = page.viewport_size
    page.set_viewport_size({"width": 1200, "height": 876})  # ends below the table of clients
    page.goto(f"{address}#load:")
    page.wait_for_timeout(CHART_MS)
    save(page, "console-load")
    page.set_viewport_size(usual)


def save_locks(page: Page, address: str) -> None:
    usual = page.viewport_size
    page.set_viewport_size({"width": 1200, "height": 330})
    page.goto(f"{address}#locks:")
    page.get_by_text(", process ").first.wait_for()
    save(page, "console-locks")
    page.set_viewport_size(usual)


def main() -> None:
    if not CHROMIUM:
        sys.exit(NO_CHROMIUM)
    with (
        demo_cluster() as cluster,
        running_console(
            cluster.endpoints, "--write", "--cluster-name=staging", f"--user=root:{PASSWORD}"
        ) as console,
        chromium() as browser,
    ):
        page = new_page(browser, viewport={"width": 1200, "height": 690}, device_scale_factor=1.5)
        save_overview(page, console.address)

        save_load(page, console.address)

        save_locks(page, console.address)

        page.goto(f"{console.address}#key:/config/checkout.json")
        page.get_by_role("button", name="History").click()
        page.get_by_role("region", name="Difference").wait_for()
        page.get_by_text("…", exact=True).first.wait_for(state="hidden")
        save(page, "console-history")

        page.goto(f"{console.address}#key:/config/search.yaml")
        page.get_by_text("products").wait_for()
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("New value").press("Control+End")
        page.keyboard.insert_text("# Titles count twice.\nboost: title: 2.0")
        page.get_by_text("not valid YAML").wait_for()
        save(page, "console-editor")
        page.get_by_role("button", name="Discard draft").click()

        page.emulate_media(color_scheme="dark")
        page.goto(f"{console.address}#key:/registry/pods/shop/checkout-0")
        page.get_by_text("v1 Pod").wait_for()
        page.get_by_role("treeitem", name="checkout-0").wait_for()
        page.get_by_text("…", exact=True).first.wait_for(state="hidden")
        save(page, "console-pod")

        page.set_viewport_size({"width": 380, "height": 690})
        page.goto(f"{console.address}#leases:")
        page.get_by_role("timer").first.wait_for()
        save(page, "console-narrow")


if __name__ == "__main__":
    main()
