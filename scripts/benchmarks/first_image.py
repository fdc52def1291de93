"""The time from the click on a study to its images, in Chromium, compared with release 0.3.0.

Each version has two clinics and a line of its own. They are measured in turn, while all are idle.
"""

import compileall
import shlex
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from shutil import unpack_archive, which
from time import perf_counter, sleep

from playwright.sync_api import Error, Page, Playwright, sync_playwright

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Unmeasurable,
    at_least,
    ratio,
    wait_idle,
)
from meshpacs.node.core.home import Home
from meshpacs.node.outgoing import metadata_preparation
from meshpacs.web.users import UserRole, add_user
from testbed.images import Study
from testbed.line import ADDRESSES, slow_line
from testbed.namespaces import Clinic, entered, inside
from testbed.nodes import NodeProcess, ending, wait_complete
from testbed.series import Series, generated_ct, generated_mr

REPOSITORY = Path(__file__).parents[2]

RELEASE, COMMIT = "0.3.0", "172f368"

MBIT, ROUND_TRIP_MS = 20, 30

WARM_UP, HERE, ELSEWHERE = Study(0), Study(1), Study(2)

MR_IMAGES, CT_IMAGES, SERIES = 3000, 280, 5
"""The sizes of the study here and of that elsewhere, and the series of each."""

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


@dataclass(frozen=True)
class _Part(Study):
    """One of several series of a study."""

    series: int = 0

    @property
    def series_uid(self) -> str:
        return Study(100 * self.number + self.series).series_uid


@dataclass
class _Version(Clinic):
    """A node that runs the package in the folder `code`."""

    code: Path = REPOSITORY

    def command(self, *arguments: str) -> list[str]:
        return ["env", "PYTHONSAFEPATH=1", f"PYTHONPATH={self.code}", *super().command(*arguments)]


def bench(context: BenchmarkContext) -> list[Figure]:
    """Open a large MR study of this clinic, and a CT of another one."""
    real = {each.modality: each for each in reversed(context.series)}
    mr, ct = real.get("MR", generated_mr(context.seed)), real.get("CT", generated_ct(context.seed))
    rows = (
        ("study here", HERE, mr, context.size(MR_IMAGES, 20), 2.0),
        (f"study elsewhere, {MBIT} Mbit/s", ELSEWHERE, ct, context.size(CT_IMAGES, 20), 1.3),
    )
    wanted = [row for row in rows if context.wants(row[0])]
    figures = []
    with context.temporary_folder("open") as folder, ExitStack() as stack:
        ct.write(WARM_UP, 2, folder / "south" / WARM_UP.uid)
        ct.write(Study(3), 1, folder / "north" / "other")
        for _, study, series, count, _ in wanted:
            _write(series, study, count, folder / ("south" if study is HERE else "north"))
        meshes = []
        for name, code in (("old", _unpack_release(folder)), ("new", REPOSITORY)):
            line = stack.enter_context(slow_line(name, MBIT, ROUND_TRIP_MS))
            meshes.append([_Version(end, folder / end, code=code) for end in line.ends])
            stack.enter_context(ending(meshes[-1]))
        context.say("starting and filling the clinics")
        with ThreadPoolExecutor() as pool:
            list(pool.map(partial(_start, folder), meshes))
        prepared_s = perf_counter() + metadata_preparation.QUIET_S + 2 * metadata_preparation.LOOK_S
        playwright = stack.enter_context(_playwright())
        users = [(south, _sign_in(playwright, south)) for _, south in meshes]
        for _, page in users:
            _click(page, WARM_UP.uid)  # the browser keeps the page's scripts
        if not context.quick:  # wait for the metadata that nodes write after an import
            sleep(max(0, prepared_s - perf_counter()))
        for south, _ in users:
            wait_idle(south.pid)
        for (row, study, series, count, goal), press_ms in product(wanted, (PRESS_MS, 0)):
            context.say(name := row if press_ms else f"{row}, instant click")
            measure = partial(_measure, study=study, press_ms=press_ms)
            old, new = list[float](), list[float]()
            turns = [*zip(users, (old, new), strict=True)]
            for _ in range(context.rounds):
                for user, times in turns:
                    times.append(measure(*user))
                turns.reverse()  # so that neither version is always the first
            how = f"from the click until the first image; {series.name}, {series.describe(count)}"
            figures += [
                Figure(name, "s", tuple(new), how),
                Figure(f"{name}, {RELEASE}", "s", tuple(old), how),
                ratio(f"{name} : {RELEASE}", old, new, at_least(goal) if press_ms else None),
            ]
    return figures


def _unpack_release(folder: Path) -> Path:
    archive, code = folder / "release.zip", folder / "release"
    command = "git", "archive", f"--output={archive}", COMMIT, "meshpacs"
    if not which("git") or subprocess.run(command, cwd=REPOSITORY, check=False).returncode:
        raise Unmeasurable(f"It needs git, and a clone that has the commit {COMMIT}.")
    unpack_archive(archive, code)
    compileall.compile_dir(code, quiet=1)
    return code


def _write(series: Series, study: Study, count: int, folder: Path) -> None:
    """Write a study of `SERIES` series."""
    each = count // SERIES
    for number in range(SERIES):
        part = _Part(study.number, series=number)
        series.write(part, each, folder / part.series_uid, first=number * each + 1)


def _start(folder: Path, clinics: Sequence[NodeProcess]) -> None:
    """Link two clinics, and import the folders `north` and `south`."""
    north, south = clinics

    def options(node: NodeProcess, address: str) -> tuple[str, ...]:
        return "--name", node.name, "--mesh-listen", f"{address}:7117", "--copies", "0"

    north.run("init", *options(north, ADDRESSES[0]))
    north.up()
    south.run("join", north.run("invite")["text"], *options(south, ADDRESSES[1]))
    south.up()
    for node, files in ((north, "north"), (south, "south")):
        node.run("import", str(folder / files))
    with entered(south.name):
        wait_complete([south], members=2)


def _measure(node: NodeProcess, page: Page, study: Study, press_ms: int) -> float:
    """The seconds until the first image. What the node has fetched for it is deleted again."""
    first_s = _click(page, study.uid, press_ms)
    page.goto("about:blank")
    if study is ELSEWHERE:
        until = perf_counter() + WAIT_MS / 1000
        delete = node.command("delete", study.uid, "--yes")  # is refused during a fetch
        while (done := subprocess.run(delete, capture_output=True, check=False)).returncode:
            if perf_counter() > until:
                raise Unmeasurable(f"The fetched study is not deleted: {done.stderr.decode()}")
            sleep(0.5)
    wait_idle(node.pid, limit_s=5)
    return first_s


# ---------------------------------------------------------------- the browser


@contextmanager
def signed_in(node: NodeProcess) -> Iterator[Page]:
    """The web page of a running node, with a user who has signed in.

    Raises:
        Unmeasurable: the page does not do what is expected, here or in the block.
    """
    with _playwright() as playwright:
        yield _sign_in(playwright, node)


@contextmanager
def _playwright() -> Iterator[Playwright]:
    if which("chromium") is None:
        raise Unmeasurable("Chromium is not installed (Debian: apt-get install chromium).")
    try:
        with sync_playwright() as playwright:
            yield playwright
    except Error as error:
        raise Unmeasurable(f"Chromium: {error.message}") from error


def _sign_in(playwright: Playwright, node: NodeProcess) -> Page:
    """Start Chromium in the network namespace of a node, and sign in as a new user."""
    home = Home(node.home)
    add_user(home.users_file, USER, UserRole.VIEWER, PASSWORD)
    running = home.running()
    assert running is not None
    chromium = node.home.with_name(f"{node.name}-chromium")
    chromium.write_text(f'#!/bin/sh\nexec {shlex.join(inside(node.name, "chromium"))} "$@"\n')
    chromium.chmod(0o700)
    browser = playwright.chromium.launch(executable_path=chromium)
    page = browser.new_page(base_url=f"http://{running['web']}", locale="en")
    page.add_init_script(NOTE_DRAWING)
    page.goto("/sign-in?next=/studies")
    page.get_by_label("Name").fill(USER)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url("**/studies*")
    return page


def _click(page: Page, study_uid: str, press_ms: int = PRESS_MS) -> float:
    """Click on a study in the list; returns the seconds until its first image is drawn."""
    page.goto("/studies")
    link = page.locator(f'a.patient[href$="/{study_uid}"]')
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
