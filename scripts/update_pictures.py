"""Takes the pictures of the web page in docs/pictures, from the demo's clinics. Needs Chromium."""

import secrets
import shutil
from pathlib import Path

from playwright.sync_api import Page, expect, sync_playwright

import demo
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.demo_studies import CLINICS, CURRENT, PRIOR
from testbed.nodes import NodeProcess, ending, script_folder

PICTURES = Path(__file__).parent.parent / "docs" / "pictures"


def take(page: Page, name: str) -> None:
    page.mouse.move(0, 0)
    page.wait_for_timeout(5000)  # for other clinics' answers, and for the slices that follow
    page.screenshot(path=PICTURES / f"{name}.png")


def main() -> None:
    """Start the clinics, and sign in at the first."""
    with script_folder("pictures") as folder, sync_playwright() as driver:
        nodes = [NodeProcess(name, folder / name.split()[0].lower()) for name in CLINICS]
        first, password = nodes[0], secrets.token_urlsafe(12)
        with ending(nodes):
            demo.start(nodes, folder)
            add_user(Home(first.home).users_file, "demo", UserRole.ADMINISTRATOR, password)
            demo.show_popular(nodes, nodes[CLINICS.index(PRIOR.clinic)])
            browser = driver.chromium.launch(executable_path=shutil.which("chromium"))
            page = browser.new_page(
                base_url=f"http://{(Home(first.home).running() or {})['web']}", locale="en-GB"
            )
            page.goto("/sign-in")
            page.fill("[name=name]", "demo")
            page.fill("[name=password]", password)
            page.press("[name=password]", "Enter")
            page.wait_for_url("**/studies*")
            take(page, "page-studies")
            first.run("patient", "confirm", "--yes", CURRENT.uid, PRIOR.uid)
            page.set_viewport_size({"width": 1280, "height": 800})
            page.goto(f"/images/{CURRENT.uid}?with={PRIOR.uid}")
            expect(page.locator(".picture canvas:visible")).to_have_count(2, timeout=30_000)
            take(page, "page-images")


if __name__ == "__main__":
    main()
