"""A browser opens a shared study: directly, through a TURN server, and through the meeting place.

Clinic and browser are behind routers that translate addresses. The meeting place and coturn, on the
same machine, can be reached by both. All are network namespaces without a way to other networks.

The browser reaches the meeting place by HTTP without TLS, so a capture shows what the meeting place
could read. `nft` gives it an address on the browser's loopback, which browsers trust like HTTPS.

At the end four browsers open one study behind a slow line, and exchange what they have.
"""

import argparse
import re
import statistics
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep

from playwright.sync_api import Browser, Page, sync_playwright

from testbed.images import SIDE, Study, data_set, slices, write_slices
from testbed.namespaces import (
    DEVICE,
    Clinic,
    add_address,
    add_rules,
    connect,
    inside,
    ip,
    namespace_of,
    namespaces,
    run_program,
    set_kernel,
)
from testbed.nodes import ending
from testbed.shared_images import CONNECT
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log
from tests.campaigns.routers import DROP_NEW

INTERNET, MEETING_PLACE, CLINIC, DOCTOR = "net", "meeting", "clinic", "doctor"

ADDRESSES = {
    MEETING_PLACE: "192.88.99.1",
    f"{CLINIC}-nat": "192.88.99.2",
    f"{DOCTOR}-nat": "192.88.99.3",
}
"""Of a network that nobody has any more (RFC 7526). Clinics use no addresses of local networks that
a browser names, nor those for tests."""

ROUTER_INSIDE, INSIDE = "10.0.0.1", "10.0.0.2"

WEB_PORT, TURN_PORT = 8080, 3478
SECRET = "the-secret-of-this-campaign"

TRANSLATE = f"""
table ip translation {{
    chain postrouting {{
        type nat hook postrouting priority 100
        oifname "{DEVICE}" masquerade
    }}
}}
"""

TO_MEETING_PLACE = f"""
table ip translation {{
    chain output {{
        type nat hook output priority -100
        ip daddr 127.0.0.1 tcp dport {WEB_PORT} dnat to {ADDRESSES[MEETING_PLACE]}
    }}
    chain postrouting {{
        type nat hook postrouting priority 100
        oifname "{DEVICE}" masquerade
    }}
}}
"""

TO_WEB_SERVER = f"""
table ip translation {{
    chain prerouting {{
        type nat hook prerouting priority -100
        iifname "{DEVICE}" tcp dport {WEB_PORT} dnat to 127.0.0.1
    }}
}}
"""

DROP = """
table ip firewall {{
    chain forward {{
        type filter hook forward priority 0
        {what} drop
    }}
}}
"""

WAYS = (
    ("direct", "Directly from the clinic", ""),
    ("relayed", "Through a relay", "meta l4proto udp"),
    ("passed_on", "Through the web site", f"tcp dport {TURN_PORT}"),
)
"""How the images come, in `direct.js` and on the page, and what the browser's router drops."""

LEAVES_PROTOTYPE = """
import(new URL("leaves.js", document.querySelector("script[src*='/sharing/']").src))
  .then(({ Leaves }) => Leaves.prototype)
"""

FIRST_IMAGE_S = 3.0

VIEWERS = 4
LINE_MBIT = 20
"""The clinic's line while several browsers look at one study."""

QUICK_MBIT = 1_000
"""The lines of browsers on one machine."""

MORE_SENT = 0.15
"""In times the study: so much more than in the simulator may the clinic send to all together. On a
busy machine it was 0.1."""

SPREAD_S = 180.0
"""In which browsers without the clinic must have exchanged what they have."""

NOTE_TIMES = """() => {
  const place = document.querySelector("[data-part=place]");
  new MutationObserver(() => (window.changedAt = Date.now())).observe(place, { childList: true });
  addEventListener("keydown", () => (window.pressedAt = Date.now()), { capture: true });
}"""

CHANGES = 30
"""Images that one browser looks at while another follows."""

MAX_DELAY_MS = 300

WAIT_MS = 300_000


def add_options(parser: argparse.ArgumentParser) -> None:
    """The size of the study."""
    parser.add_argument("--images", type=int, default=60, help="of 0.5 MB each")
    parser.add_argument(
        "--images-together", type=int, default=150, help="of the study that several look at"
    )


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Open the same study by each way, and another one in several browsers."""
    outcome = Outcome()
    names = {"Meeting place": MEETING_PLACE, "Clinic": CLINIC}
    nodes = [Clinic(name, context.folder / name) for name in names.values()]
    study = Study(1)
    with _internet(), _coturn(context.folder), ending(nodes):
        files = context.folder / "files"
        files.mkdir()
        images = list(slices(study, options.images, seed=context.seed, compressible=False))
        for number, content in enumerate(images):
            (files / f"{number}.dcm").write_bytes(content)
        _create_mesh(*nodes)
        nodes[1].run("import", str(files))
        link = nodes[1].run("share", study.uid)["link"]
        size = sum(len(data_set(content)) for content in images)
        capture = context.folder / "capture"
        with _browser(context.folder) as browser:
            for number, (way, text, _) in enumerate(WAYS):
                page = browser.new_context(locale="en").new_page()
                page.set_default_timeout(WAIT_MS)
                with _capturing(capture):
                    seen = _open(page, link, text, size, outcome)
                _check_capture(capture, study, images, outcome)
                page.evaluate(CONNECT, [way, study.series_uid])
                speed = page.evaluate("load()")
                outcome.notes.append(f"{text}: {seen}; {speed:.1f} MB/s without showing them")
                for _, _, dropped in WAYS[number + 1 : number + 2]:
                    _interrupt(page, [way, study.series_uid], dropped, outcome)
                page.context.close()
        _look_together(nodes[1], options.images_together, context, outcome)
        for node in nodes:
            node.down()
            check_log(node.log, node.name, outcome)
    return outcome


def _open(page: Page, link: str, way: str, size: int, outcome: Outcome) -> str:
    """Open the link, and wait until all images are there. Returns what was seen."""
    page.goto(link)
    page.get_by_role("button", name="Open the images").click()
    began_s, before = monotonic(), _passed_on_bytes()
    page.get_by_label("Picture 1").get_by_text("Image ").wait_for()
    first_s = monotonic() - began_s
    outcome.check(first_s < FIRST_IMAGE_S, f"the first image took {first_s:.1f} s: {way}")
    page.get_by_text(way).wait_for()
    way_s = monotonic() - began_s
    page.get_by_text("All images are loaded").wait_for()  # each part of them was verified
    all_s = monotonic() - began_s
    outcome.check(page.get_by_text(way).count(), f"the images did not stay on their way: {way}")
    outcome.counts["images verified"] += size // (2 * SIDE * SIDE)
    return (
        f"first image after {first_s:.1f} s, this way after {way_s:.1f} s, all after {all_s:.1f} "
        f"s, {(_passed_on_bytes() - before) / size:.0%} of the bytes by the meeting place's machine"
    )


def _interrupt(page: Page, what: list[str], dropped: str, outcome: Outcome) -> None:
    """Drop the packets of a way while images are loaded by it. All must come by another one."""
    page.evaluate(CONNECT, what)
    page.evaluate("() => { window.loading = load(); }")
    add_rules(f"{DOCTOR}-nat", DROP.format(what=dropped))
    began_s = monotonic()
    page.evaluate("loading")
    outcome.counts["ways interrupted"] += 1
    outcome.notes.append(f"  interrupted: all loaded after {monotonic() - began_s:.1f} s more")


def _passed_on_bytes() -> int:
    """What has left the machine of the meeting place and coturn."""
    return _sent_bytes(MEETING_PLACE)


def _sent_bytes(name: str) -> int:
    file = f"/sys/class/net/{DEVICE}/statistics/tx_bytes"
    return int(run_program(*inside(name, "cat", file)))


# ---------------------------------------------------------------- several browsers


def _look_together(clinic: Clinic, images: int, context: CampaignContext, outcome: Outcome) -> None:
    """Open one study in several browsers, and again with a clinic that is killed in the middle."""
    study = Study(2)
    files = context.folder / "together"
    size = write_slices(study, images, files, seed=context.seed, compressible=False)
    clinic.run("import", str(files))
    link = clinic.run("share", study.uid)["link"]
    rate = ("tbf", "rate", f"{LINE_MBIT}mbit", "burst", "64k", "latency", "100ms")
    run_program(*inside(CLINIC, "tc", "qdisc", "add", "dev", DEVICE, "root", *rate))
    add_rules(f"{DOCTOR}-nat", "flush table ip firewall")  # direct connections work again
    with _browser(context.folder) as browser:
        before, began_s = _sent_bytes(CLINIC), monotonic()
        pages = _open_all(browser, link)
        for page in pages:
            page.get_by_text("All images are loaded").wait_for()
        sent = (_sent_bytes(CLINIC) - before) / size
        simulated = _simulate(images, size / images)
        outcome.check(
            sent < simulated + MORE_SENT,
            f"the clinic has sent {sent:.2f} times the study, in the simulator {simulated:.2f}",
        )
        outcome.notes.append(
            f"{VIEWERS} browsers together: {size / 1e6:.0f} MB in each after "
            f"{monotonic() - began_s:.0f} s; the clinic has sent {sent:.2f} times the study "
            f"({simulated:.2f} in the simulator)"
        )
        _follow(pages[0], pages[1], outcome)
        for page in pages:
            page.context.close()
        pages = _open_all(browser, link)
        pages[0].get_by_text(re.compile("^[3-6].% loaded")).wait_for()
        clinic.kill()
        missing = _wait_same(pages, outcome)
        clinic.up()
        for page in pages:
            page.get_by_text("All images are loaded").wait_for()
        outcome.counts["clinics killed"] += 1
        outcome.notes.append(f"  the clinic killed: {missing}; all loaded after it was back")


def _follow(leader: Page, other: Page, outcome: Outcome) -> None:
    """Look at other images in one browser, and measure when another one shows them."""
    leader.get_by_role("button", name="Lead").click()
    other.get_by_role("button", name="Follow", pressed=True).wait_for()
    leader.get_by_label("Picture 1").press("Home")
    other.get_by_label("Picture 1").get_by_text("Image 1 of").wait_for()
    for page in (leader, other):
        page.evaluate(NOTE_TIMES)
    delays_ms = []
    for number in range(2, CHANGES + 2):
        leader.get_by_label("Picture 1").press("ArrowDown")
        other.get_by_label("Picture 1").get_by_text(f"Image {number} of").wait_for()
        delays_ms.append(other.evaluate("changedAt") - leader.evaluate("pressedAt"))
    middle_ms = statistics.median(delays_ms)
    outcome.check(middle_ms < MAX_DELAY_MS, f"another browser follows after {middle_ms:.0f} ms")
    outcome.notes.append(
        f"  another browser follows to the next image after {middle_ms:.0f} ms, at most "
        f"{max(delays_ms):.0f} ms"
    )


def _simulate(images: int, image_bytes: float) -> float:
    """What the clinic sends to the same browsers in the simulator, in times the study."""
    # Imported here, because no other campaign needs numpy.
    from meshpacs_sim.simulation.network import UNIT
    from meshpacs_sim.strategies.shared_study import SharedStudy, Viewers

    viewers = Viewers(
        VIEWERS,
        study_mb=images * image_bytes / 1e6,
        image_mb=image_bytes / 1e6,
        clinic_mbit=LINE_MBIT,
        down_mbit=QUICK_MBIT,
        up_mbit=QUICK_MBIT,
    )
    study = SharedStudy(viewers, UNIT, seed=1)
    study.run()
    return study.clinic_sent


def _open_all(browser: Browser, link: str) -> list[Page]:
    pages = [browser.new_context(locale="en").new_page() for _ in range(VIEWERS)]
    for page in pages:
        page.set_default_timeout(WAIT_MS)
        page.goto(link)
    for page in pages:
        page.get_by_role("button", name="Open the images").click()
    return pages


def _wait_same(pages: list[Page], outcome: Outcome) -> str:
    """Wait until all browsers have the same images, and all that one had. Returns what was seen."""
    began_s = monotonic()
    had = frozenset[str]().union(*map(_leaves, pages))
    while True:
        held = [_leaves(page) for page in pages]
        if len(set(held)) == 1 and had <= held[0]:
            progress = {page.locator("[data-part=progress]").inner_text() for page in pages}
            outcome.check(len(progress) == 1, f"with the same images, browsers say {progress}")
            return (
                f"after {monotonic() - began_s:.0f} s all have the same {len(held[0])} parts of "
                f"images, and say “{min(progress)}”"
            )
        if monotonic() - began_s > SPREAD_S:
            lacking = [len(had.union(*held) - each) for each in held]
            outcome.check(False, f"without the clinic, browsers lack parts of images: {lacking}")
            return "they did not exchange all images"
        sleep(0.5)


def _leaves(page: Page) -> frozenset[str]:
    """The names of the leaves that a browser has, found among the objects of its page."""
    session = page.context.new_cdp_session(page)
    loaded = {"expression": LEAVES_PROTOTYPE, "awaitPromise": True}
    prototype = session.send("Runtime.evaluate", loaded)["result"]["objectId"]
    found = session.send("Runtime.queryObjects", {"prototypeObjectId": prototype})["objects"]
    names = session.send(
        "Runtime.callFunctionOn",
        {
            "objectId": found["objectId"],
            "functionDeclaration": "function () { return this.flatMap(({ names }) => names); }",
            "returnByValue": True,
        },
    )
    session.detach()
    return frozenset(names["result"]["value"])


def _create_mesh(meeting_place: Clinic, clinic: Clinic) -> None:
    host = ADDRESSES[MEETING_PLACE]
    options = "--copies", "0"
    meeting_place.run("init", "--name", "Meeting place", "--mesh-listen", f"{host}:7117", *options)
    server = f"{host}:{TURN_PORT}"
    for key, value in (
        ("web.listen", f"127.0.0.1:{WEB_PORT}"),
        ("sharing.meeting_place", f"http://localhost:{WEB_PORT}"),
        ("sharing.turn", [f"stun:{server}", f"turn:{server}", f"turn:{server}?transport=tcp"]),
        ("sharing.turn_secret", SECRET),
    ):
        meeting_place.configure(key, value)
    meeting_place.up()
    clinic.run("join", meeting_place.run("invite")["text"], "--name", "Clinic", *options)
    clinic.configure("sharing.through", "Meeting place")
    clinic.up()


# ---------------------------------------------------------------- the capture


@contextmanager
def _capturing(file: Path) -> Iterator[None]:
    """Write all packets of the meeting place's machine to a file."""
    words = "tcpdump", "-i", DEVICE, "-w", str(file), "-s", "0", "-B", "65536", "-U", "-Z", "root"
    process = subprocess.Popen(inside(MEETING_PLACE, *words), stderr=subprocess.PIPE, text=True)
    try:
        assert process.stderr is not None
        process.stderr.readline()  # it listens
        yield
    finally:
        process.terminate()
        process.wait(30)


def _check_capture(file: Path, study: Study, images: list[bytes], outcome: Outcome) -> None:
    """Whoever passes on the images must not see them, nor whose they are."""
    captured = file.read_bytes()
    outcome.counts["captured bytes"] += len(captured)
    outcome.check(b"GET /s/connect/" in captured, "the capture has not seen the browser")
    outcome.check(study.name.encode() not in captured, "the patient's name was readable")
    seen = sum(content[-1000:-968] in captured for content in images)
    outcome.check(not seen, f"pixels of {seen} images were readable")
    file.unlink()


# ---------------------------------------------------------------- programs


@contextmanager
def _browser(folder: Path) -> Iterator[Browser]:
    """Chromium in its namespace. Playwright controls it by a pipe."""
    program = folder / "chromium"
    command = " ".join(inside(DOCTOR, "chromium"))
    program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    program.chmod(0o755)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, chromium_sandbox=False)
        yield browser
        browser.close()


@contextmanager
def _coturn(folder: Path) -> Iterator[None]:
    """A TURN server beside the meeting place."""
    file = folder / "turnserver.conf"
    file.write_text(f"""
listening-ip={ADDRESSES[MEETING_PLACE]}
listening-port={TURN_PORT}
realm=meshpacs
use-auth-secret
static-auth-secret={SECRET}
no-tls
no-dtls
no-cli
no-multicast-peers
denied-peer-ip=10.0.0.0-10.255.255.255
denied-peer-ip=172.16.0.0-172.31.255.255
denied-peer-ip=192.168.0.0-192.168.255.255
pidfile={folder}/turnserver.pid
userdb={folder}/turndb
log-file=stdout
""")
    with (folder / "turnserver.log").open("w") as log:
        process = subprocess.Popen(
            inside(MEETING_PLACE, "turnserver", "-c", str(file)), stdout=log, stderr=log
        )
        try:
            yield
        finally:
            process.terminate()
            process.wait(30)


# ---------------------------------------------------------------- the network


@contextmanager
def _internet() -> Iterator[None]:
    """Connect all namespaces.

    Raises:
        NotHere: this host cannot do that.
    """
    names = (INTERNET, *ADDRESSES, CLINIC, DOCTOR)
    with namespaces(names, ("nft", "tc", "tcpdump", "turnserver", "chromium")):
        middle = ("-n", namespace_of(INTERNET))
        ip(*middle, "link", "add", "bridge", "type", "bridge")
        ip(*middle, "link", "set", "bridge", "up")
        for name, address in ADDRESSES.items():
            connect(name, DEVICE, INTERNET, f"to-{name}")
            ip(*middle, "link", "set", f"to-{name}", "master", "bridge")
            add_address(name, DEVICE, address)
        for name in (CLINIC, DOCTOR):
            router = f"{name}-nat"
            connect(name, DEVICE, router, "inside")
            add_address(name, DEVICE, INSIDE)
            add_address(router, "inside", ROUTER_INSIDE)
            ip("-n", namespace_of(name), "route", "add", "default", "via", ROUTER_INSIDE)
            set_kernel(router, "net.ipv4.ip_forward=1")
            add_rules(router, TRANSLATE + DROP_NEW)
        for name, rules in ((DOCTOR, TO_MEETING_PLACE), (MEETING_PLACE, TO_WEB_SERVER)):
            set_kernel(name, f"net.ipv4.conf.{DEVICE}.route_localnet=1")
            add_rules(name, rules)
        yield


BROWSERS = Campaign(
    "browsers",
    "Do browsers open shared studies by each way, and does nobody on the way see them? "
    "About 4 minutes.",
    add_options,
    run,
)
