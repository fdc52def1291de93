"""The campaign `windows`: a node runs as a service under Wine, in a mesh with a node on Linux.

It covers the service, C-STORE with kills, C-GET, DICOMweb, the page, import, fetch, replication,
erasure, backups to a share's path, private ACLs and the demo. Wine cannot show the inheritance of
ACLs, a second user, or the stop at shutdown. PowerShell and mDNS are not tried.
"""

import argparse
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

import pydicom

from meshpacs.node.core.home import Home
from testbed import dicom_clients
from testbed.images import Study, write_slices
from testbed.nodes import Broken, Json, NodeProcess, NotHere, ending, free_ports, wait_complete
from tests.campaigns import wine
from tests.campaigns.campaign import Campaign, CampaignContext, Expected, Outcome, check_log

LIMIT_S = 180.0
IMAGES = 20
PASSWORD = "a long password for Wine"
THEIRS, OURS, SHARED = Study(1), Study(2), Study(3)

CORE_TESTS = (
    "tests/common/test_disk.py", "tests/common/test_quoting.py", "tests/windows",
    "tests/dataset", "tests/query", "tests/dicom/protocol", "tests/archive/test_deletion.py",
    "tests/archive/test_erased_instances.py",
)  # fmt: skip

HOLD_OPEN = "import sys, time; f = open(sys.argv[1]); print(flush=True); time.sleep(2)"
MAKE_PRIVATE = (
    "import pathlib, sys; from meshpacs.common.disk import keep_private; "
    "keep_private(pathlib.Path(sys.argv[1]))"
)


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not holds():
        if time.monotonic() > deadline:
            raise Broken(f"Expected that {what}.")
        time.sleep(0.3)


def pixels(folder: Path) -> dict[str, bytes]:
    """The pixel data of the files in a folder, by their UIDs."""
    read = (pydicom.dcmread(path) for path in folder.rglob("*") if path.is_file())
    return {each.SOPInstanceUID: each.PixelData for each in read}


def addresses(port: int) -> list[str]:
    mesh, anywhere = f"127.0.0.1:{port}", "127.0.0.1:0"
    others = "--http-listen", anywhere, "--web-listen", anywhere, "--dicom-port", "0"
    return ["--mesh-listen", mesh, "--advertise", mesh, *others, "--space", "1"]


class Clinic:
    """The steps of the campaign. Each builds on those before."""

    def __init__(self, computer: wine.Windows, linux: NodeProcess, folder: Path) -> None:
        self.computer, self.linux, self.folder = computer, linux, folder
        self.home = Home(computer.drive / "ProgramData" / "meshpacs")
        self.outcome = Outcome()
        self.check = self.outcome.check

    def command(self, *words: str, codes: Sequence[int] = (0,), typed: str = "") -> str:
        done = self.computer.run(self.computer.python("-m", "meshpacs.cli", *words), typed=typed)
        if done.returncode not in codes:
            raise Broken(f"`meshpacs {' '.join(words[:2])}`: {done.stdout}{done.stderr}")
        return done.stdout if "--json" in words else done.stdout + done.stderr

    def ask(self, *words: str, codes: Sequence[int] = (0,)) -> Json:
        return json.loads(self.command(*words, "--json", codes=codes))

    def program(self, *words: str) -> None:
        if (done := self.computer.run(["wine", *words])).returncode:
            raise Broken(f"`{' '.join(words)}`: {done.stdout}{done.stderr}")

    @property
    def running(self) -> Json:
        return self.home.running() or {}

    @property
    def port(self) -> int:
        return int(self.running["dicom"][0].rpartition(":")[2])

    def wait_new_node(self, before: Json) -> None:
        until("the node runs again", lambda: "http" in self.running and self.running != before)

    def write(self, study: Study, count: int = IMAGES) -> Path:
        write_slices(study, count, folder := self.folder / f"study-{study.number}")
        return folder

    def retrieved(self, study: Study) -> dict[str, bytes]:
        target = self.folder / f"got-{time.monotonic_ns()}"
        target.mkdir()
        dicom_clients.get(self.port, "MESHPACS", study.uid, target)
        return pixels(target)

    def check_study(self, study: Study, when: str) -> None:
        sent = pixels(self.folder / f"study-{study.number}")
        self.check(self.retrieved(study) == sent, f"C-GET does not return the study {when}.")
        self.outcome.counts["images read back"] += len(sent)

    # ---------------------------------------------------------------- the steps

    def install_and_join(self) -> None:
        self.check(not self.ask("service", "status", codes=[1])["installed"], "It is installed.")
        self.check("no node yet" in self.command("service", "install"), "It names no next step.")
        self.linux.run("init", "--name", self.linux.name, *addresses(free_ports(1)[0]))
        self.linux.up()
        invite = self.linux.client().post("/v1/invite", {"local": True})["text"]
        self.command("join", invite, "--name", "Süd", *addresses(free_ports(1)[0]))
        self.command("dicom", "ae", "add", "GETSCU", "127.0.0.1", "--service", "get")
        self.program("net", "start", "meshpacs")
        self.wait_new_node({})
        wait_complete([self.linux], members=2)
        status = self.ask("service", "status")
        self.check(status["at_boot"] and status["state"] == "active", f"The service is {status}.")
        self.check(self.ask("status", codes=[0, 1])["name"] == "Süd", "JSON is not in UTF-8.")

    def store_and_retrieve(self) -> None:
        dicom_clients.store(self.port, "MESHPACS", [self.write(OURS)])
        self.check_study(OURS, "that was stored")

    def dicomweb_and_page(self) -> None:
        self.command("token", "add", "first")
        holding = self.computer.python("-c", HOLD_OPEN, r"C:\ProgramData\meshpacs\tokens.json")
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(holding, env=self.computer.env, **pipes) as scanner:
            scanner.stdout.readline()
            token = self.ask("token", "add", "while a scanner reads")["token"]
        self.command("user", "add", "eva", "--role", "staff", typed=PASSWORD + "\n")
        browser = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )

        def read(path: str, headers: dict[str, str], form: dict[str, str] | None = None) -> bytes:
            body = urlencode(form).encode() if form else None
            request = urllib.request.Request(f"http://{self.running['web']}{path}", body, headers)
            with browser.open(request, timeout=LIMIT_S) as answer:
                return answer.read()

        bearer, site = {"Authorization": f"Bearer {token}"}, {"Sec-Fetch-Site": "same-origin"}
        self.check(OURS.uid.encode() in read("/dicomweb/studies", bearer), "QIDO-RS lacks it.")
        study = read(f"/dicomweb/studies/{OURS.uid}", bearer)
        sent = pixels(self.folder / f"study-{OURS.number}").values()
        self.check(all(each in study for each in sent), "WADO-RS lacks images.")
        read("/sign-in", site, {"name": "eva", "password": PASSWORD})
        self.check(OURS.uid.encode() in read("/studies", site), "The page lacks the study.")

    def give_and_take_copies(self) -> None:
        self.linux.import_files(self.write(THEIRS))

        def holders(study: Study) -> int:
            copies = self.linux.client().get(f"/v1/copies?study={study.uid}")["copies"]
            return sum(each["state"] in ("origin", "kept") for each in copies)

        until("each has a copy of the other's", lambda: holders(OURS) == holders(THEIRS) == 2)
        self.linux.down()
        self.check_study(THEIRS, "of the other clinic, which is off")
        self.linux.up()

    def kill_node(self) -> None:
        for number in range(10, 13):
            study, before = Study(number), self.running
            folder = self.write(study, 100)
            line = ["storescu", "-v", "-aec", "MESHPACS", "127.0.0.1", str(self.port)]
            line += sorted(map(str, folder.iterdir()))
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            acknowledged = 0
            with subprocess.Popen(line, **pipes) as sender, ThreadPoolExecutor(1) as pool:
                for printed in sender.stdout:
                    acknowledged += "Store Response (Success)" in printed
                    if acknowledged == 5 and "Success" in printed:
                        pool.submit(self.program, "taskkill", "/F", "/PID", str(before["pid"]))
            self.wait_new_node(before)
            sent, back = pixels(folder), self.retrieved(study)
            uids = [study.instance_uid(each + 1) for each in range(acknowledged)]
            self.check(all(back.get(uid) == sent[uid] for uid in uids), "A kill has lost images.")
            self.outcome.counts.update({"kills": 1, "images read back": acknowledged})
            self.outcome.counts["kills during C-STORE"] += acknowledged < len(sent)

    def kill_service_and_boot(self) -> None:
        """Wine does not notice that a service has died, so only a boot starts it again."""
        before = self.running
        self.program("taskkill", "/F", "/PID", str(self.ask("service", "status")["pid"]))
        until("the node ends too", lambda: "No node is" in self.command("status", codes=[0, 1, 2]))
        self.computer.switch_off()
        self.computer.boot()
        self.wait_new_node(before)
        self.check_study(OURS, "after a boot")

    def update_and_stop(self) -> None:
        self.check(
            "The node is running" in self.command("service", "install"), "It has not restarted."
        )
        self.command("restart")
        self.program("net", "stop", "meshpacs")
        until("the service stops", lambda: self.state() == "inactive")
        self.check(not self.running, "The node has not stopped cleanly.")
        self.command("service", "install")
        self.command("down")
        until("the service stops with its node", lambda: self.state() == "inactive")
        self.command("service", "install")

    def state(self) -> str:
        return self.ask("service", "status", codes=[0, 1])["state"]

    def back_up_and_restore(self) -> None:
        backup, home = r"\\nas\share\backup süd", r"C:\restored home"
        self.command("backup", backup, "--plain")
        self.command("restore", backup, "--check")
        self.command("service", "remove")
        self.check(not self.ask("service", "status", codes=[1])["installed"], "It is still there.")
        self.check_log()
        (self.computer.share / "images").mkdir()
        self.command("restore", backup, "--home", home, "--images", r"\\nas\share\images")
        self.home = Home(self.computer.drive / "restored home")
        hint = re.findall("`meshpacs (.*)`", self.command("find", "--home", home, codes=[2]))[-1]
        script = self.computer.drive / "hint.cmd"
        program = subprocess.list2cmdline(self.computer.python("-m", "meshpacs.cli")[1:])
        script.write_text(f"{program} {hint.replace('up', 'service install', 1)}\n", "ascii")
        self.program("cmd", "/c", r"C:\hint.cmd")
        self.check_study(OURS, "after a restore")
        dicom_clients.store(self.port, "MESHPACS", [self.write(SHARED)])
        self.check_study(SHARED, "that was stored on a share")
        on_share = (self.computer.share / "images" / "blobs").glob("*/*")
        self.check(len(list(on_share)) >= 2 * IMAGES, "The images are not on the share.")

    def import_and_erase(self) -> None:
        study = Study(4)
        self.command("import", wine.windows_path(self.write(study)))
        self.command("fetch", study.uid, "--to", r"C:\fetched", codes=[0, 1])
        fetched = pixels(self.computer.drive / "fetched")
        self.check(fetched == pixels(self.folder / "study-4"), "`fetch --to` lacks images.")
        self.command("erase", study.uid, "--reason", "test", "--yes", codes=[0, 1])
        self.check(not self.retrieved(study), "An erased study is sent.")
        self.command("audit", "check")
        self.command("service", "remove")
        self.check_log()

    def close_folder(self) -> None:
        """Wine turns an ACL into a mode, and always adds what the parent folder allows."""
        (folder := self.computer.drive / "closed" / "open").mkdir(parents=True)
        folder.parent.chmod(0o700)
        folder.chmod(0o755)
        self.program(*self.computer.python("-c", MAKE_PRIVATE, r"C:\closed\open")[1:])
        self.check(not folder.stat().st_mode & 0o007, "All users can still open a private folder.")

    def check_log(self) -> None:
        killed = Expected("a kill", "node_failed"), Expected("a kill", "archive_repaired")
        check_log(self.home.service_log, "The service", self.outcome, *killed)

    def run_demo(self) -> None:
        done = self.computer.run(self.computer.python("scripts/demo.py"), limit_s=900)
        self.check(done.returncode == 0, f"The demo has failed: {done.stdout}{done.stderr}")

    def run_tests(self) -> None:
        line = "-m", "pytest", "-q", "-m", "not slow", "-p", "no:cacheprovider", *CORE_TESTS
        done = self.computer.run(self.computer.python(*line), limit_s=3600)
        self.check(done.returncode == 0, f"Tests have failed: {done.stdout[-3000:]}{done.stderr}")
        self.outcome.notes += [f"tests: {last}" for last in done.stdout.splitlines()[-1:]]


STEPS = {
    "node": (
        Clinic.install_and_join, Clinic.store_and_retrieve, Clinic.dicomweb_and_page,
        Clinic.give_and_take_copies, Clinic.kill_node, Clinic.kill_service_and_boot,
        Clinic.update_and_stop, Clinic.back_up_and_restore, Clinic.import_and_erase,
        Clinic.close_folder,
    ),
    "demo": (Clinic.run_demo,),
    "tests": (Clinic.run_tests,),
}  # fmt: skip


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", choices=STEPS, help="run one part")


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    if missing := dicom_clients.missing_tools():
        raise NotHere(f"It needs {', '.join(missing)} (apt-get install dcmtk).")
    wine.build(context.say)
    linux = NodeProcess("Nord", context.folder / "linux")
    with wine.windows(context.folder / "windows") as computer:
        clinic = Clinic(computer, linux, context.folder)
        for part in [options.only] if options.only else STEPS:
            with ending([linux]):
                try:
                    for step in STEPS[part]:
                        context.say(f"  {step.__name__.replace('_', ' ')}")
                        step(clinic)
                except Broken as failure:
                    clinic.outcome.failures.append(str(failure))
    return clinic.outcome


WINDOWS = Campaign(
    "windows",
    "A node runs as a Windows service under Wine, beside one on Linux; then the demo "
    "and the tests of the core run there. The first run downloads Python for Windows. "
    "About 8 minutes.",
    add_options,
    run,
)
