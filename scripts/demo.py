"""Starts seven clinics on this host, and shows a flood, a popular study and a lost disk.

Paths, counts and copies are read from the running nodes. In a terminal the clinics stay up until
Ctrl-C; otherwise the demo ends by itself. It leaves nothing behind, and exits with 1 if a node does
not do what the demo says.
"""

import argparse
import contextlib
import secrets
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from meshpacs.cli import clinic_health
from meshpacs.cli.output import console, text
from meshpacs.cli.tables import Table
from meshpacs.common.disk import remove_folder
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user, change_user
from testbed.demo_studies import (
    CLINICS,
    CURRENT,
    HARBOUR,
    HILLSIDE,
    LAKESIDE,
    LINKS,
    OLD_TOWN,
    PRIOR,
    PRIOR_REPORT,
    RARE,
    RIVERSIDE,
    SCHEDULED,
    STUDIES,
    DemoStudy,
    write_studies,
)
from testbed.flood_trace import FloodTrace, read_flood, read_overlay, simulate_searches
from testbed.nodes import (
    Broken,
    Json,
    NodeProcess,
    ending,
    found_and_join,
    script_folder,
    up_all,
)

LIMIT_S = 90.0
"""For each step of replication, which takes some seconds."""

VISIBLE = {each.uid for each in STUDIES if each.clinic != HILLSIDE or each.name == CURRENT.name}
"""The studies that the first clinic finds: of the separate practice, only its own patient's."""

NEIGHBOURS = {
    name: sorted(other for link in LINKS if name in link for other in link if other != name)
    for name in CLINICS
}

USER = "demo"

COLUMNS = 80

screen = console()


@dataclass
class Clinic(NodeProcess):
    """A node that links only with the given members, once these are known."""

    neighbour_ids: tuple[str, ...] = ()

    def start(self, *options: str) -> None:
        super().start(*options, *(f"--only-neighbour={each}" for each in self.neighbour_ids))


Clinics = dict[str, Clinic]
"""By name."""


def say(words: str, style: str = "") -> None:
    screen.print(text(words, style), soft_wrap=True)


def print_table(table: Table, columns: int = COLUMNS) -> None:
    for line in table.fitted(columns - 2).split("\n"):
        screen.print(text("  ") + line, soft_wrap=True)


def expect(what: str, holds: Callable[[], object]) -> float:
    """Wait until something holds, and return how long that took."""
    began = time.monotonic()
    with screen.status(f"Waiting until {what}…"):
        while not holds():
            if time.monotonic() > began + LIMIT_S:
                raise Broken(f"Expected that {what}.")
            time.sleep(0.3)
    return time.monotonic() - began


def find(node: NodeProcess, *keys: str, ttl: int | None = None) -> Json:
    """Search with a TTL, or else as `meshpacs find` does by default."""
    return node.ask("/v1/find", {"keys": keys or ["PatientName=*"], "ball": ttl})


def uids(found: Json) -> set[str]:
    return {match["attributes"]["StudyInstanceUID"] for match in found["matches"]}


def short_names(names: Iterable[str]) -> str:
    return ", ".join(sorted(name.rpartition(" ")[0] for name in names))


def add_doctor(node: NodeProcess) -> str:
    """Add an administrator who may sign reports, and return the password."""
    file, password = Home(node.home).users_file, secrets.token_urlsafe(9)
    add_user(file, USER, UserRole.ADMINISTRATOR, password)
    change_user(file, USER, signs_as="Demo Radiologist")
    return password


def web_address(node: NodeProcess) -> str:
    return f"http://{(Home(node.home).running() or {})['web']}"


# ---------------------------------------------------------------- the mesh


@contextlib.contextmanager
def running_clinics(folder: Path) -> Iterator[Clinics]:
    """The clinics, linked, and each study stored at two of them.

    No query has been sent yet. One would prune the links over which duplicates arrive.
    """
    clinics = {name: Clinic(name, folder / name.split()[0].lower()) for name in CLINICS}
    nodes = list(clinics.values())
    files = {node.name: folder / "files" / node.home.name for node in nodes}
    with ending(nodes):
        with screen.status(f"Starting {len(nodes)} clinics…"), ThreadPoolExecutor(1) as thread:
            written = thread.map(write_studies, files, files.values())  # while the nodes start
            found_mesh(clinics)
            up_all(nodes)
            for node, _ in zip(nodes, written, strict=True):
                node.import_files(files[node.name])
        expect("the overlay has its links", lambda: read_overlay(nodes) == NEIGHBOURS)
        expect("each study has a second copy", lambda: replicated(nodes) == len(STUDIES))
        yield clinics


def found_mesh(clinics: Clinics) -> None:
    """Let all clinics join, and configure them. Afterwards all nodes are down."""
    founder = clinics[HARBOUR]
    found_and_join(list(clinics.values()), "Demo")
    ids = {peer["name"]: peer["node"] for peer in founder.client().get("/v1/peers")["peers"]}
    ids[founder.name] = founder.client().get("/v1/status")["node"]
    founder.down()
    for name, node in clinics.items():
        node.neighbour_ids = tuple(ids[other] for other in NEIGHBOURS[name])
        node.configure("space_gib", 1)
        node.configure("least", 2)
        if node is not founder:  # whose page gets the default port
            node.configure("web.listen", "127.0.0.1:0")
    clinics[HILLSIDE].configure("readers.browse", [])
    clinics[HILLSIDE].configure("copies.members", NEIGHBOURS[HILLSIDE])
    # Otherwise chance could put the second copy of the rare study within one hop of Harbour.
    clinics[LAKESIDE].configure("copies.members", [OLD_TOWN])


def schedule(node: NodeProcess) -> None:
    for hour, (modality, study) in enumerate(SCHEDULED.items(), 14):
        node.run(
            "schedule", "add", "--name", study.name, "--patient-id", study.patient_id,
            "--birth-date", study.born, "--sex", study.sex, "--modality", modality,
            "--description", study.description, "--time", f"{hour}:30",
        )  # fmt: skip


def replicated(nodes: Iterable[NodeProcess]) -> int:
    """The number of studies that have all their copies."""
    reports = [node.client().get("/v1/copies") for node in nodes]
    return sum(each["studies"] - each["owed"] for each in reports)


def trace(clinics: Clinics, found: Json) -> FloodTrace:
    """The flood of one of Harbour's searches, once its last message has arrived."""

    def read() -> FloodTrace:
        return read_flood(list(clinics.values()), clinics[HARBOUR], found["report"]["query_id"])

    expect("the last duplicate has arrived", lambda: read().has_arrived)
    return read()


# ---------------------------------------------------------------- the story


def show_flood(clinics: Clinics) -> None:
    """Search twice for a patient, and print the first search's flood."""
    say(f"\n1. {HARBOUR} searches for a patient: the query floods the overlay", "bold")
    keys = f"PatientName={CURRENT.name}", f"PatientBirthDate={CURRENT.born}"
    named = find(clinics[HARBOUR], *keys)
    first = trace(clinics, named)
    found = find(clinics[HARBOUR], keys[1])  # also other spellings of the name
    second = trace(clinics, found)
    if not named["complete"] or len(found["matches"]) != 3:
        raise Broken("Expected three studies, and an answer from each clinic.")
    print_paths(first)
    took_ms = named["report"]["took_us"] / 1000
    say(
        f"  All {len(named['report']['members'])} clinics answered within {took_ms:.0f} ms:",
        "green",
    )
    print_studies(found)
    simulated = simulate_searches(read_overlay(list(clinics.values())), HARBOUR, 2)
    table = Table("Query messages sent (duplicates)", "Live", "Simulated")
    labels = "first search", "second search, without redundant links"
    for label, live, (sent, duplicates) in zip(labels, (first, second), simulated, strict=True):
        counts = f"{len(live.sent)} ({len(live.duplicates)})", f"{sent} ({duplicates})"
        table.add_row(label, *counts)
    say("")
    print_table(table)
    if first.was_repeated or second.was_repeated:
        say("  This host is busy: a node answered late, so a query was flooded twice.")
    elif len(second.sent) != simulated[1][0]:
        say("  Pruning depends on timing: on a busy host, a detour can be the faster path.")


def print_paths(flood: FloodTrace) -> None:
    for path in flood.paths():
        hops, dropped = len(path) - 1, flood.dropped_at(path[-1])
        branch = "  " * (hops - 1) + "-> " * bool(hops) + path[-1]
        noun = "a duplicate" if len(dropped) == 1 else "duplicates"
        duplicates = f"dropped {noun} from {short_names(dropped)}" if dropped else ""
        say(f"  hop {hops}  {branch:<27} {duplicates}".rstrip())


def print_studies(found: Json) -> None:
    owners = {study.uid: study.clinic for study in STUDIES}
    table = Table("", "", "", "")
    studies = [match["attributes"] for match in found["matches"]]
    for study in sorted(studies, key=lambda each: each["StudyDate"], reverse=True):
        day, kind = study["StudyDate"], "".join(study["ModalitiesInStudy"])
        table.add_row(
            person_name(study["PatientName"]),
            f"{day[:4]}-{day[4:6]}-{day[6:]}",
            f"{kind} {study['StudyDescription']}",
            owners[study["StudyInstanceUID"]],
        )
    print_table(table)


def show_popular(clinics: Clinics) -> None:
    """Report on the prior, use it until it gains a copy, and search for it and a rare study."""
    owner = clinics[LAKESIDE]

    def holders(study: DemoStudy) -> list[str]:
        copies = owner.client().get(f"/v1/copies?study={study.uid}")["copies"]
        return [copy["name"] for copy in copies if copy["state"] in ("origin", "kept")]

    stored_at = {RARE.uid: holders(RARE)}

    def has_third_copy() -> bool:
        """Remember the holders, too: their copies count as outdated while the report spreads."""
        stored_at[PRIOR.uid] = holders(PRIOR)
        return len(stored_at[PRIOR.uid]) == 3

    say("\n2. A popular study gains a copy, so a search with TTL 1 (one hop) finds it", "bold")
    say(f"  The older head CT is stored at {short_names(holders(PRIOR))}.")
    add_doctor(owner)
    report = {"study_uid": PRIOR.uid, "text": PRIOR_REPORT, "user": USER}
    owner.client().post("/v1/reports/sign", report)
    owner.run("config", "set", 'copies.members=["*"]')
    users = LAKESIDE, OLD_TOWN, RIVERSIDE
    for name in users:
        clinics[name].ask("/v1/fetch", {"study_uid": PRIOR.uid})
    took_s = expect("it has a third copy", has_third_copy)
    say(f"  Doctors at {short_names(users)} open it; {took_s:.0f} s later it has 3 copies.")
    table = Table("Search from Harbour", "Stored at", "TTL 1", "Default (no TTL)")
    results = []
    for label, study in (("popular head CT", PRIOR), ("rare bone scan", RARE)):
        key = f"StudyInstanceUID={study.uid}"
        hits = [study.uid in uids(find(clinics[HARBOUR], key, ttl=ttl)) for ttl in (1, None)]
        cells = (text("found", "green") if hit else text("missed", "yellow") for hit in hits)
        table.add_row(label, short_names(stored_at[study.uid]), *cells)
        results += hits
    print_table(table)
    if results != [True, True, False, True]:
        raise Broken("Expected that TTL 1 misses only the rare study, and the default neither.")


def show_separate_practice(first: NodeProcess) -> None:
    say(f"\n3. {HILLSIDE} is a separate practice: it shows only named patients", "bold")
    expect(f"{HILLSIDE} shows no other patient", lambda: uids(find(first)) == VISIBLE)
    say(f"  A search for everybody finds {len(VISIBLE)} of {len(STUDIES)} studies.", "green")


def show_lost(first: NodeProcess, lost: NodeProcess) -> None:
    own = {study.uid for study in STUDIES if study.clinic == lost.name}

    say(f"\n4. {lost.name} goes off and loses its disk", "bold")
    lost.kill()
    remove_folder(lost.archive)
    found = find(first)
    silent = [m["name"] for m in found["report"]["members"] if m["status"] == "unreachable"]
    if uids(found) != VISIBLE or silent != [lost.name]:
        raise Broken(f"Expected the same studies, and that only {lost.name} does not answer.")
    print_health(first)
    say(f"  A search still finds all {len(VISIBLE)} studies.", "green")
    lost.archive.mkdir()
    (lost.archive / "accept").touch()
    lost.up()
    here = {"keys": ["PatientName=*"], "scope": "local"}
    took_s = expect("its studies are back", lambda: own <= uids(lost.ask("/v1/find", here)))
    say(f"  With a new disk, it has its {len(own)} studies back after {took_s:.0f} s.", "green")


def collect_health(clinics: Clinics) -> None:
    """Bring the first clinic's health reports up to date, which otherwise takes a minute."""
    for node in clinics.values():
        node.client().get("/v1/health")

    def unknown() -> list[str]:
        rows = clinics[HARBOUR].client().get("/v1/health/all")["clinics"]
        return [row["name"] for row in rows if row["level"] is None]

    expect("all but the separate practice report their health", lambda: unknown() == [HILLSIDE])


def print_health(node: NodeProcess) -> None:
    """Print the table of `meshpacs health --all`, without its advice."""
    table = clinic_health.clinics_table(node.client().get("/v1/health/all"))
    say("  $ meshpacs health --all", "cyan")
    print_table(table, screen.width if screen.is_terminal else clinic_health.COLUMNS)


def demo(folder: Path, *, stay: bool) -> None:
    """Start the nodes and tell the story."""
    with running_clinics(folder) as clinics:
        first = clinics[HARBOUR]
        say(
            f"{len(clinics)} clinics, each with its own archive, joined by {len(LINKS)} links.",
            "bold",
        )
        say("The images are samples, and the patients are invented.")
        show_flood(clinics)
        schedule(first)  # only now, since the node searches for the scheduled patients
        show_popular(clinics)
        show_separate_practice(first)
        collect_health(clinics)
        show_lost(first, clinics[LAKESIDE])
        say("\nTo simulate larger meshes, use meshpacs-sim: see docs/simulator.md.")
        if not stay:
            say("In a terminal, or with --stay, the clinics stay up and serve their web page.")
            say("Its page Mesh shows each clinic's health, and draws the path of a query.")
            return
        say(
            f"Open {web_address(first)}   Name: {USER}   Password: {add_doctor(first)}", "bold cyan"
        )
        say("  The page Mesh shows each clinic's health, and draws the path of a query.")
        say("  Open today's head CT of Jonas Müller beside its prior, which has a report.")
        say("  Then choose Report, and sign your own.")
        say(f"Commands: {Path(sys.executable).with_name('meshpacs')} --home {first.home} --help")
        say("The clinics stay up until you press Ctrl-C.")
        with contextlib.suppress(KeyboardInterrupt):
            while True:
                time.sleep(3600)


def main() -> int:
    """Read the options and run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--stay",
        action=argparse.BooleanOptionalAction,
        default=sys.stdin.isatty() and sys.stdout.isatty(),
        help="keep the clinics running",
    )
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="leave homes and logs there")
    options = parser.parse_args()
    sys.stdout.reconfigure(errors="replace")  # a code page of Windows may lack letters
    try:
        with script_folder("demo", keep=options.keep) as folder:
            demo(folder, stay=options.stay)
    except Broken as failure:
        say(f"\nThe demo has failed: {failure}", "bold red")
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
