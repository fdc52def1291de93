"""One browser loads a large shared study to its end, while somebody looks at it.

Browser, clinic and meeting place are on loopback. The images come by WebSocket, because the page
finds no WebRTC. The browser has a profile on the disk, as everywhere but in private windows.
"""

import argparse
import re
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import median
from time import monotonic

from playwright.sync_api import Page, expect, sync_playwright

from testbed.images import Study, slices
from testbed.nodes import NodeProcess, NotHere, free_ports, mesh
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log

MAX_MB: Mapping[str, float] = {"tab": 900, "browser": 500, "clinic": 250, "meeting place": 250}
"""Highest memory of each process, whatever the size of the study. The tab keeps 300 MB of decoded
images."""

SHOWN_S = 5.0
"""Longest time until another image stands."""

LOOK_MS = 2000
"""Between two looks at other images."""

WAIT_MS = 60_000
LOADED_S = 1800.0


class SecondSeries(Study):
    """Another series of the same study."""

    @property
    def series_uid(self) -> str:
        """The Series Instance UID."""
        return f"{super().series_uid}2"


def add_options(parser: argparse.ArgumentParser) -> None:
    """The size of the study."""
    parser.add_argument("--images", type=int, default=3800, help="of 0.5 MB each, in two series")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Share a study, open it, and look at images until all are loaded."""
    if sys.platform != "linux" or shutil.which("chromium") is None:
        raise NotHere("It needs Linux and the program chromium.")
    outcome = Outcome()
    (port,) = free_ports(1)

    def configure(nodes: Sequence[NodeProcess]) -> None:
        nodes[0].configure("web.listen", f"127.0.0.1:{port}")
        nodes[0].configure("sharing.meeting_place", f"http://127.0.0.1:{port}")
        nodes[1].configure("sharing.through", nodes[0].name)

    with mesh(context.folder, 2, configure) as nodes:
        meeting_place, clinic = nodes
        context.say(f"importing {options.images} images")
        size = _import(clinic, options.images, context)
        link = clinic.run("share", Study(1).uid)["link"]
        pids = {"clinic": [clinic.pid], "meeting place": [meeting_place.pid]}
        _load(link, size, pids, context, outcome)
        for node in nodes:
            node.down()
            check_log(node.log, node.name, outcome)
    return outcome


def _import(clinic: NodeProcess, images: int, context: CampaignContext) -> int:
    size, folder = 0, context.folder / "files"
    for number, series in enumerate((Study(1), SecondSeries(1))):
        first = 1 + number * (images // 2)
        folder.mkdir()
        for index, content in enumerate(
            slices(series, images // 2, seed=context.seed, compressible=False, first=first)
        ):
            (folder / f"{index}.dcm").write_bytes(content)
            size += len(content)
        clinic.import_files(folder)
        for file in folder.iterdir():
            file.unlink()
        folder.rmdir()
    return size


def _load(
    link: str, size: int, pids: dict[str, list[int]], context: CampaignContext, outcome: Outcome
) -> None:
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch_persistent_context(
            context.folder / "profile",
            executable_path=shutil.which("chromium"),
            chromium_sandbox=False,  # it does not run as root
            locale="en",
        )
        chromium.add_init_script("delete globalThis.RTCPeerConnection")
        page = chromium.new_page()
        page.set_default_timeout(WAIT_MS)
        page.goto(link)
        page.get_by_role("button", name="Open the images").click()
        began_s = monotonic()
        page.get_by_label("Picture 1").get_by_text("Image ").wait_for()
        assert chromium.browser is not None
        listed = chromium.browser.new_browser_cdp_session().send("SystemInfo.getProcessInfo")
        for name, kind in (("tab", "renderer"), ("browser", "browser")):
            pids[name] = [each["id"] for each in listed["processInfo"] if each["type"] == kind]
        shown_s = _look(page, lambda: context.say(f"{_progress(page)}: {_memory(pids, 'VmRSS')}"))
        took_s = monotonic() - began_s
        outcome.check("All" in _progress(page), f"not all images came: {_progress(page)}")
        outcome.check(max(shown_s) < SHOWN_S, f"an image took {max(shown_s):.1f} s")
        highest = _memory(pids, "VmHWM")
        for name, most_mb in MAX_MB.items():
            outcome.check(highest[name] < most_mb, f"{name} had {highest[name]} MB")
        chromium.close()
    outcome.counts["images looked at"] = len(shown_s)
    outcome.notes += [
        f"{size / 1e6:.0f} MB in {took_s:.0f} s: {size / 1e6 / took_s:.1f} MB/s",
        f"highest memory in MB: {highest}",
        f"another image stood after {median(shown_s):.2f} s, at most {max(shown_s):.2f} s",
    ]


def _progress(page: Page) -> str:
    return page.locator("[data-part=progress]").inner_text()


def _look(page: Page, say: Callable[[], None]) -> list[float]:
    """Look at images of both series until all are loaded. Returns how long each took to stand."""
    picture = page.get_by_label("Picture 1")
    series = page.locator(".series button")
    shown_s: list[float] = []
    last = ""
    until = monotonic() + LOADED_S
    while "All" not in (progress := _progress(page)) and monotonic() < until:
        if progress[:1] != last:  # about every tenth
            last = progress[:1]
            say()
        look, count = len(shown_s), series.count()
        began_s = monotonic()
        if look % 5 == 4:
            series.nth(look % count).click()
        else:
            picture.press(("End", "PageUp", "Home", "ArrowDown")[look % 5])
        expect(picture.get_by_text(re.compile(r"Image \d+ of"))).to_be_visible(timeout=WAIT_MS)
        expect(picture.get_by_role("status")).to_be_hidden(timeout=WAIT_MS)
        shown_s.append(monotonic() - began_s)
        page.wait_for_timeout(LOOK_MS)
    return shown_s


def _memory(pids: Mapping[str, Sequence[int]], what: str) -> dict[str, int]:
    """The memory in MB, of several processes that of the largest.

    `VmRSS` is the present one, `VmHWM` the highest so far.
    """

    def of(pid: int) -> int:
        status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
        found = re.search(rf"^{what}:\s*(\d+) kB", status, re.MULTILINE)
        assert found
        return int(found[1]) // 1000

    return {name: max(map(of, some)) for name, some in pids.items()}


LARGE_STUDY = Campaign(
    "largestudy",
    "Does a browser load a shared study of 2 GB in little memory, and show images "
    "meanwhile? About 5 minutes.",
    add_options,
    run,
)
