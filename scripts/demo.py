"""Starts five clinics on this host, and shows a search, a popular study and a lost disk.

In a terminal the clinics stay up until Ctrl-C; otherwise the demo ends by itself. It leaves nothing
behind, and exits with 1 if a node does not do what it says.
"""

import argparse
import contextlib
import secrets
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from meshpacs.cli.output import console, text
from meshpacs.cli.tables import Table
from meshpacs.common.disk import remove_folder
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.demo_studies import (
    CLINICS,
    CURRENT,
    HILLSIDE,
    PRIOR,
    SCHEDULED,
    STUDIES,
    write_studies,
)
from testbed.nodes import (
    Broken,
    Json,
    NodeProcess,
    ending,
    found_and_join,
    script_folder,
    up_all,
    wait_complete,
)

LIMIT_S = 90.0
"""For each step of replication, which takes some seconds."""

VISIBLE = {each.uid for each in STUDIES if each.clinic != HILLSIDE or each.name == CURRENT.name}
"""The studies that the first clinic finds: of the separate practice, only its own patient's."""

screen = console()


def say(words: str, style: str = "") -> None:
    screen.print(text(words, style), soft_wrap=True)


def expect(what: str, holds: Callable[[], object]) -> float:
    """Wait until something holds, and return how long that took."""
    began = time.monotonic()
    with screen.status(f"Waiting until {what}…"):
        while not holds():
            if time.monotonic() > began + LIMIT_S:
                raise Broken(f"Expected that {what}.")
            time.sleep(0.3)
    return time.monotonic() - began


def find(node: NodeProcess, *keys: str) -> Json:
    return node.ask("/v1/find", {"keys": keys or ["PatientName=*"], "scope": "mesh"})


def uids(found: Json) -> set[str]:
    return {match["attributes"]["StudyInstanceUID"] for match in found["matches"]}


def short_names(names: Iterable[str]) -> str:
    return ", ".join(sorted(name.rpartition(" ")[0] for name in names))


def start(nodes: list[NodeProcess], folder: Path) -> None:
    """Found the mesh, and give each clinic its studies."""
    files = {node.name: folder / "files" / node.home.name for node in nodes}
    with ThreadPoolExecutor(1) as thread:  # the phantom is computed while the nodes start
        written = thread.map(write_studies, files, files.values())
        found_and_join(nodes, "Demo")
        for node in nodes:
            node.configure("space_gib", 1)
            node.configure("least", 2)
        up_all(nodes)
        for node, _ in zip(nodes, written, strict=True):
            node.import_files(files[node.name])
    for hour, (modality, study) in enumerate(SCHEDULED.items(), 14):
        nodes[0].run(
            "schedule", "add", "--name", study.name, "--patient-id", study.patient_id,
            "--birth-date", study.born, "--sex", study.sex, "--modality", modality,
            "--description", study.description, "--time", f"{hour}:30",
        )  # fmt: skip
    wait_complete(nodes)
    nodes[CLINICS.index(HILLSIDE)].run("config", "set", "readers.browse=[]")
    expect(f"{HILLSIDE} is a separate practice", lambda: not find(nodes[0])["complete"])


def show_search(first: NodeProcess) -> None:
    say(f"\n1. {first.name} searches all clinics for one of its patients", "bold")
    born = f"PatientBirthDate={CURRENT.born}"
    named = find(first, f"PatientName={CURRENT.name}", born)
    found = find(first, born)  # also other spellings of the name
    if not named["complete"] or len(found["matches"]) != 3:
        raise Broken("Expected three studies, and an answer of each clinic.")
    owners = {study.uid: study.clinic for study in STUDIES}
    table = Table("", "", "", "", "")
    studies = [match["attributes"] for match in found["matches"]]
    for study in sorted(studies, key=lambda each: each["StudyDate"], reverse=True):
        day, kind = study["StudyDate"], "".join(study["ModalitiesInStudy"])
        table.add_row(
            "",
            person_name(study["PatientName"]),
            f"{day[:4]}-{day[4:6]}-{day[6:]}",
            f"{kind} {study['StudyDescription']}",
            owners[study["StudyInstanceUID"]],
        )
    table.print()
    say(f"  All five have answered in {named['report']['took_us'] / 1000:.0f} ms.", "green")
    expect(f"{HILLSIDE} shows no other patient", lambda: uids(find(first)) == VISIBLE)
    say(f"  {HILLSIDE} is a separate practice: it shows only named patients.")
    say(f"  So a search for everybody finds {len(VISIBLE)} of {len(STUDIES)} studies.", "green")


def show_popular(nodes: list[NodeProcess], owner: NodeProcess) -> None:
    def leased() -> list[str]:
        copies = owner.client().get(f"/v1/copies?study={PRIOR.uid}")["copies"]
        return [copy["name"] for copy in copies if copy["state"] in ("origin", "kept")]

    def are_copied() -> bool:
        reports = [node.client().get("/v1/copies") for node in nodes]
        return sum(each["studies"] - each["owed"] for each in reports) == len(STUDIES)

    say("\n2. A popular study gains a copy", "bold")
    expect("each study has a second copy", are_copied)
    say(f"  Two clinics keep each study; the older head CT is at {short_names(leased())}.")
    users = [node for node in nodes[1:] if node is not owner]
    for node in users:
        node.run("fetch", PRIOR.uid)
    took_s = expect("it has a third copy", lambda: len(leased()) == 3)
    say(f"  Doctors at {short_names(node.name for node in users)} open it.")
    say(f"  After {took_s:.0f} s three clinics keep it: {short_names(leased())}.", "green")


def show_lost(first: NodeProcess, lost: NodeProcess) -> None:
    own = {study.uid for study in STUDIES if study.clinic == lost.name}

    def events() -> list[str]:
        return [each["name"] for each in first.client().get("/v1/peers/history")["events"]]

    say(f"\n3. {lost.name} loses its disk", "bold")
    lost.kill()
    remove_folder(lost.archive)
    found = find(first)
    silent = [m["name"] for m in found["report"]["members"] if m["status"] == "unreachable"]
    if uids(found) != VISIBLE or silent != [lost.name]:
        raise Broken(f"Expected the same studies, and that only {lost.name} does not answer.")
    say(f"  A search says that it is off, and still finds all {len(VISIBLE)} studies.", "green")
    expect("it is among the events", lambda: "member_silent" in events())
    lost.archive.mkdir()
    (lost.archive / "accept").touch()
    lost.up()
    here = {"keys": ["PatientName=*"], "scope": "local"}
    took_s = expect("its studies are back", lambda: own <= uids(lost.ask("/v1/find", here)))
    say(f"  With a new disk, it has its {len(own)} studies back after {took_s:.0f} s.", "green")


def demo(folder: Path, *, stay: bool) -> None:
    """Start the nodes and tell the story."""
    nodes = [NodeProcess(name, folder / name.split()[0].lower()) for name in CLINICS]
    first, owner = nodes[0], nodes[CLINICS.index(PRIOR.clinic)]
    with ending(nodes):
        with screen.status("Starting five clinics…"):
            start(nodes, folder)
        say("Five clinics, each with its own archive: sample images, invented patients.", "bold")
        if stay:
            home, password = Home(first.home), secrets.token_urlsafe(9)
            add_user(home.users_file, "demo", UserRole.ADMINISTRATOR, password)
            address = (home.running() or {})["web"]
            say(f"Open http://{address}   Name: demo   Password: {password}", "bold cyan")
        show_search(first)
        show_popular(nodes, owner)
        show_lost(first, owner)
        if stay:
            say("\nOn the page, open today's head CT of Jonas Müller, then its prior, and scroll.")
            say(
                f"Commands: {Path(sys.executable).with_name('meshpacs')} --home {first.home} --help"
            )
            say("The clinics stay up until you press Ctrl-C.")
            with contextlib.suppress(KeyboardInterrupt):
                while True:
                    time.sleep(3600)
        else:
            say("\nIn a terminal, or with --stay, the clinics stay up and serve their web page.")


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
