"""The time from the click on a study to its images, in Chromium, at a node in the grown mesh.

The time counts from the button's release. The node uses the press to list the study and to contact
the other clinic.
"""

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import product
from shutil import which
from time import perf_counter, sleep

from playwright.sync_api import Error, Page, Playwright, sync_playwright

from benchmarks.comparison import LONE, NODE, in_turn
from benchmarks.measurement import (
    Figure,
    Unmeasurable,
    ratio,
    wait_idle,
)
from benchmarks.practice import AS_IF_ALONE, SERIES, Practice, of_today
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.grown_mesh import NORTH, SOUTH
from testbed.images import Study
from testbed.namespaces import inside
from testbed.nodes import NodeProcess
from testbed.series import generated_ct

HERE, ELSEWHERE = "study here", "study elsewhere"

CT_IMAGES = 280
"""The size of the study elsewhere."""

USER, PASSWORD = "reader", "only for this benchmark"

LOOK_MS = 1000
"""How long the user looks at the list, and at the first image."""

PRESS_MS = 80
"""How long the user holds the mouse button. The click is its release."""

POLL_MS, WAIT_MS = 200, 30_000

NEIGHBOURS = 4

NOTE_DRAWING = """
const draw = CanvasRenderingContext2D.prototype.drawImage;
CanvasRenderingContext2D.prototype.drawImage = function (...image) {
  if (this.canvas.closest(".picture:not(.waiting)")) window.drawn ??= performance.now();
  return draw.apply(this, image);
};
const begin = ({ timeStamp }) => Object.assign(window, { pressed: timeStamp, drawn: undefined });
addEventListener("keydown", begin, { capture: true });
"""
"""Times count from the click, with which a page's navigation begins."""

NEIGHBOURS_ARRIVED = f"""performance.getEntriesByType("resource")
  .filter((entry) => entry.name.includes("/frames/"))
  .map((entry) => entry.responseEnd)
  .sort((one, other) => one - other)[{NEIGHBOURS}]"""


@dataclass(frozen=True, slots=True)
class Waits:
    """Seconds that a user waits."""

    first: float
    """From the click until the first image is drawn."""
    neighbours: float
    """From the click until `NEIGHBOURS` more have arrived."""
    jump: float
    """From the key End until the last image is drawn."""


def bench(practice: Practice) -> list[Figure]:
    """Open a large MR study of this clinic, also at the lone node, and a CT of another clinic."""
    context, nodes = practice.context, practice.nodes
    real = (each for each in context.series if each.modality == "CT")
    ct = of_today(next(real, generated_ct(context.seed)))
    context.say("filling the clinics")
    warm_up, samples = practice.add(ct, 2), {}
    if context.wants(HERE):
        samples[HERE] = practice.large_study
    if context.wants(ELSEWHERE):
        samples[ELSEWHERE] = practice.add(
            ct, context.size(CT_IMAGES, 20), parts=SERIES, owner=SOUTH
        )
    practice.settle()
    figures = []
    with _playwright() as playwright:
        pages = {name: _sign_in(playwright, node, NORTH) for name, node in nodes.items()}
        for page in pages.values():
            _click(page, warm_up.study.uid)  # the browser keeps the page's scripts
        for (row, sample), press_ms in product(samples.items(), (PRESS_MS, 0)):
            context.say(title := row if press_ms else f"{row}, instant click")
            times = {name: list[float]() for name in (nodes if row == HERE else [NODE])}
            for number in range(context.rounds):
                for name in in_turn(list(times), number):
                    times[name].append(_click(pages[name], sample.study.uid, press_ms))
                    pages[name].goto("about:blank")
                    if row == ELSEWHERE:
                        _delete(nodes[name], sample.study)
                    wait_idle(nodes[name].pid, limit_s=5)
            images = f"{sample.series.name}, {sample.series.describe(sample.count)}"
            how = f"from the click until the first image; {images}"
            figures += [Figure(f"{title}: {name}", "s", tuple(times[name]), how) for name in times]
            if row == HERE:
                name = f"{title}: time of {NODE} : {LONE}"
                figures.append(ratio(name, times[NODE], times[LONE], AS_IF_ALONE))
    return figures


def _delete(node: NodeProcess, study: Study) -> None:
    """Delete the images that a node has fetched."""
    until = perf_counter() + WAIT_MS / 1000
    delete = node.command("delete", study.uid, "--yes")  # is refused during a fetch
    while (done := subprocess.run(delete, capture_output=True, check=False)).returncode:
        if perf_counter() > until:
            raise Unmeasurable(f"The fetched study is not deleted: {done.stderr.decode()}")
        sleep(0.5)


# ---------------------------------------------------------------- the browser


@contextmanager
def signed_in(node: NodeProcess) -> Iterator[Page]:
    """The web page of a running node, with a user who has signed in.

    Raises:
        Unmeasurable: the page does not do what is expected, here or in the block.
    """
    with _playwright() as playwright:
        yield _sign_in(playwright, node, node.name)


@contextmanager
def _playwright() -> Iterator[Playwright]:
    if which("chromium") is None:
        raise Unmeasurable("Chromium is not installed (Debian: apt-get install chromium).")
    try:
        with sync_playwright() as playwright:
            yield playwright
    except Error as error:
        raise Unmeasurable(f"Chromium: {error.message}") from error


def _sign_in(playwright: Playwright, node: NodeProcess, namespace: str) -> Page:
    """Start Chromium in the network namespace of a node, and sign in as a new user."""
    home = Home(node.home)
    add_user(home.users_file, USER, UserRole.VIEWER, PASSWORD)
    running = home.running()
    assert running is not None
    chromium = node.home.with_name(f"{node.name}-chromium")
    chromium.write_text(f'#!/bin/sh\nexec {shlex.join(inside(namespace, "chromium"))} "$@"\n')
    chromium.chmod(0o700)
    browser = playwright.chromium.launch(executable_path=chromium)
    port = running["web"].rpartition(":")[2]
    page = browser.new_page(base_url=f"http://127.0.0.1:{port}", locale="en")
    page.add_init_script(NOTE_DRAWING)
    page.goto("/sign-in?next=/studies")
    page.get_by_label("Name").fill(USER)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url(lambda url: "/sign-in" not in url)
    return page


def _click(page: Page, study_uid: str, press_ms: int = PRESS_MS) -> float:
    """Click on a study in the list; returns the seconds until its first image is drawn."""
    page.goto("/studies")
    link = page.locator(f'a.patient[href*="/{study_uid}?"]')
    link.wait_for()
    page.wait_for_timeout(LOOK_MS)
    link.click(delay=press_ms, no_wait_after=True)
    page.wait_for_timeout(LOOK_MS)  # asking the page would slow it down
    page.wait_for_url("**/images/*", wait_until="commit")
    return _seconds(page, "window.drawn")


def open_study(page: Page, study_uid: str) -> Waits:
    """Click on a study in the list, look at its first image, and jump to the last one."""
    first_s, neighbours_s = _click(page, study_uid), _seconds(page, NEIGHBOURS_ARRIVED)
    page.wait_for_timeout(LOOK_MS)
    page.keyboard.press("End")
    jump_s = _seconds(page, "window.drawn ? drawn - pressed : null")
    page.goto("about:blank")
    return Waits(first_s, neighbours_s, jump_s)


def _seconds(page: Page, milliseconds: str) -> float:
    """Wait for the value of an expression. The page's policy forbids `wait_for_function`."""
    for _ in range(WAIT_MS // POLL_MS):
        page.wait_for_timeout(POLL_MS)
        if (value := page.evaluate(milliseconds)) is not None:
            return float(value) / 1000
    state = page.text_content(".picture [data-part=state]")
    raise Unmeasurable(f"An image has not come within {WAIT_MS // 1000} s. The page says: {state}")
