"""Two clinics from nothing to one mesh, with no command but `meshpacs setup` and no edited file."""

import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pydicom
import pytest
from playwright.sync_api import expect
from pydicom.data import get_testdata_file
from pydicom.uid import generate_uid

from meshpacs.node.core.home import Home
from tests.web.page.browser import PASSWORD

DCMSEND = shutil.which("dcmsend")
DCMTK = Path(DCMSEND or "").parent
"""pynetdicom has programs of the same names, but not this one."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(300),
    pytest.mark.usefixtures("default_ports"),
    pytest.mark.skipif(not DCMSEND, reason="DCMTK is not installed"),
]

WAIT_MS = 60_000


class Clinic:
    """A technician with a browser, and a modality, which is DCMTK."""

    def __init__(self, name, folder, address, page):
        self.name, self.folder, self.address, self.page = name, folder, address, page
        self.port = ""

    def click(self, name):
        self.page.locator("button, a").filter(has_text=name).first.click()

    def set_up(self, invite=""):
        page = self.page
        page.goto(self.address)
        page.get_by_label("Name of the clinic").fill(self.name)
        if invite:
            page.get_by_label("Join a mesh").check()
            page.get_by_label("Invite", exact=True).fill(invite)
        page.get_by_label("One organisation").check()
        self.click("Continue")
        if not invite:
            page.get_by_label("I have written it on paper").check()
            self.click("Continue")
        page.get_by_label("Password", exact=True).fill(PASSWORD)
        page.get_by_label("Repeat the password").fill(PASSWORD)
        page.get_by_label("Name").fill("eva")
        self.click("Start the node")
        page.wait_for_url("**/setup/modality")
        self.port = re.search(r"Port (\d+)", page.inner_text("main"))[1]
        self.modality("echoscu")
        page.get_by_text("Its C-ECHO has arrived").wait_for()

    def modality(self, program, *arguments):
        line = [DCMTK / program, "-aet", "CT1"]
        line += ["-aec", "MESHPACS", "127.0.0.1", self.port, *arguments]
        done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=True)
        return done.stdout + done.stderr

    def schedule(self, patient_id):
        self.click("Scheduled")
        self.click("Schedule an examination")
        for label, text in [
            ("Family name", "Muster"), ("Given name", "Anna"), ("Patient ID", patient_id),
            ("Birth date", "1970-01-02"), ("Time", "10:30"), ("Modality", "CT"),
            ("Description", "Thorax"),
        ]:  # fmt: skip
            self.page.get_by_label(label, exact=True).fill(text)
        self.click("Save")
        self.page.get_by_text("Muster, Anna").first.wait_for()

    def store(self, patient_id, day):
        image = pydicom.dcmread(get_testdata_file("CT_small.dcm"))
        image.PatientName, image.PatientID = "Muster^Anna", patient_id
        image.PatientBirthDate, image.StudyDate = "19700102", day
        image.StudyDescription = f"Thorax {self.name}"
        image.StudyInstanceUID, image.SeriesInstanceUID = generate_uid(), generate_uid()
        image.SOPInstanceUID = image.file_meta.MediaStorageSOPInstanceUID = generate_uid()
        image.save_as(self.folder / "image.dcm")
        self.modality("storescu", self.folder / "image.dcm")


@contextmanager
def clinic(name, folder, context):
    folder.mkdir()
    line = [sys.executable, "-m", "meshpacs.cli", "setup", "--home", folder / "home"]
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(line, stdout=subprocess.PIPE, stderr=log, text=True) as process,
    ):
        try:
            address = next(each.strip() for each in process.stdout if "http://" in each)
            yield Clinic(name, folder, address, context.new_page())
        finally:
            process.terminate()
            print(f"{name}: {(folder / 'log').read_text()}")  # shown if the test fails
    assert process.returncode == 0
    shown, kept = (folder / "log").read_text(), Home(folder / "home").service_log.read_text("utf-8")
    assert address.partition("key=")[2] not in shown + kept
    assert ('"info"' in shown, '"node_up"' in kept) == (False, True)


def test_an_encrypted_backup_is_restored_in_the_browser_with_the_paper_alone(chromium, tmp_path):
    with chromium.new_context(locale="en") as context:
        context.set_default_timeout(WAIT_MS)
        with clinic("North", tmp_path / "lost", context) as north:
            north.set_up()
            north.store("N-17", "20240102")
            north.click("Set up backups")
            north.page.get_by_label("Folder", exact=True).fill(str(tmp_path / "disk"))
            north.click("Save")
            paper = north.page.inner_text(".secret")
            north.click("I have written it down")
            north.page.get_by_label("Backup key").fill(paper)
            north.click("Check the key")
            north.page.get_by_text("the key is on paper").wait_for()
            north.page.close()
        shutil.rmtree(tmp_path / "lost")
        with clinic("North", tmp_path / "new", context) as north:
            page = north.page
            page.goto(north.address)
            north.click("Restore a backup")
            page.get_by_label("Folder of the backup").fill(str(tmp_path / "disk"))
            north.click("Restore")
            page.get_by_text("Type its key as you wrote it down").wait_for()
            page.get_by_label("Backup key").fill(paper.lower())
            north.click("Restore")
            page.get_by_label("The former computer will never").check()
            north.click("Start the node")
            page.get_by_label("Password", exact=True).fill(PASSWORD)
            page.get_by_label("Name").fill("eva")
            north.click("Sign in")
            page.wait_for_url("**/mesh")
            north.click("Studies")
            page.get_by_text("Thorax North").wait_for()


def test_two_clinics_are_set_up_in_the_browser_and_see_each_others_priors(chromium, tmp_path):
    with chromium.new_context(locale="en") as context, ExitStack() as stack:
        context.set_default_timeout(WAIT_MS)
        north = stack.enter_context(clinic("North", tmp_path / "north", context))
        south = stack.enter_context(clinic("South", tmp_path / "south", context))
        north.set_up()
        north.click("Invite a clinic")
        north.click("Make an invite")
        south.set_up(north.page.inner_text(".secret"))
        assert north.port != south.port
        north.store("N-17", "20240102")
        south.click("Open the study list")
        south.schedule("4711")
        keys = ("-k", "PatientName", "-k", "PatientID=4711")
        assert "Muster^Anna" in south.modality("findscu", "-W", *keys)
        south.store("4711", "20250304")

        page = south.page
        south.click("Studies")
        page.locator("tr", has_text="Thorax South").get_by_role("link", name="Muster").click()
        page.get_by_role("link", name="Thorax North").click()
        expect(page.locator(".picture [data-part=place]", has_text="Image 1 of 1")).to_have_count(
            2, timeout=WAIT_MS
        )
