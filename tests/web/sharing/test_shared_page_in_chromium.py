"""The page that a link opens, in Chromium: a clinic shares a study, another node connects both."""

import sqlite3
import time
from contextlib import closing
from urllib.parse import urlsplit

import pydicom
import pytest
from playwright.sync_api import expect
from pydicom.data import get_testdata_file

from testbed.nodes import free_ports, mesh
from tests.web.page.viewer_studies import Study, pixels

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore::UserWarning"),  # pydicom warns of several of its files
]

STUDY, IMAGES = "1.2.826.0.1.30", 8
WAIT_MS = 30_000

OTHERS = ("emri_small_jpeg_ls_lossless.dcm", "test-SR.dcm")
"""Files of the same study: compressed frames, and a report."""


def write_study(folder):
    """A CT series, and the other files as series of their own."""
    for number in range(1, IMAGES + 1):
        data = pydicom.dcmread(get_testdata_file("CT_small.dcm"))
        data.SeriesDescription = "Axial"
        data.InstanceNumber, data.ImagePositionPatient = number, [0, 0, number]
        save(data, folder, f"{STUDY}.1", number)
    for number, name in enumerate(OTHERS, 2):
        save(pydicom.dcmread(get_testdata_file(name)), folder, f"{STUDY}.{number}", 1)


def save(data, folder, series, number):
    uid = f"{series}.{number}"
    data.StudyInstanceUID, data.SeriesInstanceUID, data.SOPInstanceUID = STUDY, series, uid
    data.PatientName, data.PatientID = "Muster^Eva", "4711"
    data.file_meta.MediaStorageSOPInstanceUID = uid
    data.save_as(folder / f"{uid}.dcm")


@pytest.fixture(scope="module")
def clinics(tmp_path_factory):
    """A meeting place, and a clinic with a study."""
    (port,) = free_ports(1)

    def configure(nodes):
        nodes[0].configure("web.listen", f"127.0.0.1:{port}")
        nodes[0].configure("sharing.meeting_place", f"http://127.0.0.1:{port}")
        nodes[1].configure("sharing.through", nodes[0].name)

    with mesh(tmp_path_factory.mktemp("clinics"), 2, configure) as nodes:
        write_study(images := tmp_path_factory.mktemp("images"))
        nodes[1].import_files(images)
        yield nodes


@pytest.fixture
def clinic(clinics):
    return clinics[1]


@pytest.fixture
def open_link(chromium):
    """A function that opens a link in a browser of its own.

    A test fails if a script has an error, or if the page needs an address outside `/s`, which
    reverse proxies do not pass on.
    """
    errors = []
    contexts = []

    def check(request):
        address = urlsplit(request.url)
        if address.scheme == "http" and not f"{address.path}/".startswith("/s/"):
            errors.append(request.url)

    def open_in_browser(link, prepare=None, **options):
        contexts.append(context := chromium.new_context(**({"locale": "en"} | options)))
        context.set_default_timeout(WAIT_MS)
        # Chromium would send multicast DNS. `scripts/campaign browsers` tests direct connections.
        context.add_init_script("delete globalThis.RTCPeerConnection")
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda said: errors.append(said.text) if said.type == "error" else None)
        page.on("request", check)
        if prepare:
            prepare(page)
        page.goto(link)
        return page

    yield open_in_browser
    for context in contexts:
        context.close()
    assert not errors


def share(clinic, **options):
    return clinic.client().post("/v1/shares", {"study_uid": STUDY, **options})


def open_images(page):
    page.get_by_role("button", name="Open the images").click()


@pytest.mark.release
def test_a_visitor_has_panes_gets_late_images_and_saves_a_measurement(clinic, open_link, tmp_path):
    study = Study(tmp_path)
    for view in ("LL", "PA"):
        study.add("DX", ViewPosition=view, **pixels(90))
    clinic.import_files(tmp_path)
    page = open_link(share(clinic, study_uid=study.uid, marks=True)["link"])
    open_images(page)
    sides = page.locator("[data-part=side]")
    expect(sides).to_have_text(["PA", "LL"], timeout=WAIT_MS)
    for key in ("e", "Enter", *["ArrowDown", "ArrowRight"] * 9, "Enter"):
        page.get_by_label("Picture 2").press(key)
    page.get_by_role("button", name="Ellipse").first.click()
    page.get_by_role("button", name="Save measurements").click()
    page.get_by_label("Picture 2").locator(".annotations tspan").get_by_text("Mean 90").wait_for()
    study.add("DX", 2, ViewPosition="AP", **pixels(90))
    clinic.import_files(tmp_path)
    page.get_by_role("button", name="AP (1)").press("1")
    expect(sides).to_have_text(["AP", "LL"], timeout=WAIT_MS)
    page.get_by_text("All images are loaded").wait_for()


def test_a_doctor_sees_the_images_also_while_the_clinic_is_away(clinic, open_link):
    link = share(clinic)["link"]
    page = open_link(link)
    page.get_by_text("Clinic 1 shares images with you.").wait_for()
    assert not page.get_by_text("Muster").count(), "nothing is shown before the link is opened"
    open_images(page)
    picture = page.get_by_label("Picture 1")
    picture.get_by_text(f"Image 4 of {IMAGES}").wait_for()
    assert picture.get_by_text("Muster, Eva").is_visible()
    assert picture.get_by_text("from Clinic 1").is_visible()
    page.get_by_text("Images signed by Clinic 1", exact=True).wait_for()
    page.get_by_text("All images are loaded").wait_for()
    clinic.down()
    page.get_by_text("Connection lost").wait_for()
    expect(picture).to_be_focused()
    page.keyboard.press("End")
    picture.get_by_text(f"Image {IMAGES} of {IMAGES}").wait_for()
    expect(picture.get_by_role("status")).to_be_hidden()  # it says "Loading…", or what is wrong
    page.get_by_role("button", name="Report").click()
    other = open_link(link)
    other.get_by_text("The clinic's computer cannot be reached now.").wait_for()
    clinic.up()
    page.get_by_role("heading", name="Diagnosis").wait_for()
    expect(page.get_by_text("Connection lost")).to_be_hidden()
    other.get_by_text("Clinic 1 shares images with you.").wait_for()


@pytest.mark.release
def test_compressed_frames_are_shown(clinic, open_link):
    page = open_link(share(clinic, series=[f"{STUDY}.2"])["link"])
    open_images(page)
    page.get_by_text("Image 5 of 10").wait_for()
    expect(page.get_by_label("Picture 1").get_by_role("status")).to_be_hidden()


def test_a_code_that_the_clinic_has_set_is_asked_for(clinic, open_link):
    shared = share(clinic, code=True)
    page = open_link(shared["link"])
    code = page.get_by_label("The 4-digit code")
    expect(code).to_be_focused()
    code.fill("wrong")
    open_images(page)
    page.get_by_text("The code is wrong.").wait_for()
    code.fill(shared["code"])
    code.press("Enter")
    page.get_by_text(f"Image 4 of {IMAGES}").wait_for()


@pytest.mark.release
def test_a_page_that_is_loaded_again_goes_on_without_code_and_another_use(clinic, open_link):
    shared = share(clinic, uses=1, code=True)
    page = open_link(shared["link"])
    page.get_by_label("The 4-digit code").fill(shared["code"])
    open_images(page)
    for _ in range(2):
        page.get_by_text(f"Image 4 of {IMAGES}").wait_for()
        page.reload()
    other = open_link(shared["link"])
    other.get_by_text("has reached its limit of uses").wait_for()
    assert other.get_by_text("Clinic 1").is_visible(), "the doctor must know whom to ask"


@pytest.mark.release
def test_a_link_for_one_use_opens_although_the_clinics_answer_is_lost(clinic, open_link):
    from_clinic = []

    def lose_answer(browser):
        server = browser.connect_to_server()

        def pass_on(message):
            from_clinic.append(message)
            if len(from_clinic) == 4:  # after those of meeting place, handshake and greeting
                server.close()
                browser.close()
            else:
                browser.send(message)

        server.on_message(pass_on)

    link = share(clinic, uses=1)["link"]
    page = open_link(link, lambda page: page.route_web_socket("**", lose_answer))
    open_images(page)
    page.get_by_text(f"Image 4 of {IMAGES}").wait_for()


@pytest.mark.release
def test_a_connection_that_ended_while_a_telephone_slept_is_made_again_at_once(clinic, open_link):
    connections = []

    def connect(browser):
        server = browser.connect_to_server()
        connections.append(server)
        # Nothing arrives by a connection that ended in the sleep.
        server.on_message(lambda message: connections[-1] is server and browser.send(message))

    def prepare(page):
        page.clock.install()
        page.route_web_socket("**", connect)

    page = open_link(share(clinic)["link"], prepare)
    open_images(page)
    page.get_by_text("All images are loaded").wait_for()
    connections.append(None)
    page.clock.pause_at(time.time() + 3600)
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    page.get_by_text("Connection lost").wait_for()
    page.clock.run_for(1000)
    expect(page.get_by_text("Connection lost")).to_be_hidden()


def test_images_disappear_when_their_link_is_revoked(clinic, open_link):
    shared = share(clinic)
    page = open_link(shared["link"])
    open_images(page)
    page.get_by_text("All images are loaded").wait_for()
    clinic.client().post("/v1/shares/revoke", {"which": shared["id"]})
    page.get_by_text("The clinic has withdrawn this link.").wait_for()
    expect(page.get_by_text("Muster")).to_have_count(0)


def test_images_with_a_wrong_signature_are_refused(clinic, open_link):
    def open_with(signature):
        with closing(sqlite3.connect(clinic.archive / "index.sqlite")) as con, con:
            where = f"WHERE study_uid = '{STUDY}'"
            (signed,) = con.execute(f"SELECT signed FROM manifests {where}").fetchone()
            con.execute(f"UPDATE manifests SET signed = ? {where}", (signed[:-64] + signature,))
        page = open_link(share(clinic)["link"])
        open_images(page)
        return page, signed[-64:]

    first = open_link(share(clinic)["link"])
    open_images(first)
    first.get_by_text("Signed by Clinic 1").wait_for()  # clinics sign a study when somebody asks
    page, right = open_with(bytes(64))
    picture = page.get_by_label("Picture 1").get_by_role("status")
    expect(picture).to_contain_text("its signature does not match. Load the page again.")
    expect(page.get_by_text("Images signed by")).to_have_count(0)
    page, _ = open_with(right)
    page.get_by_text("Images signed by Clinic 1").wait_for()


@pytest.mark.release
def test_the_page_says_whose_word_another_clinics_signature_is(clinics, open_link):
    copying = clinics[0]
    copying.run("fetch", STUDY)
    page = open_link(share(copying, series=[f"{STUDY}.1"])["link"])
    open_images(page)
    page.get_by_text("Images signed by Clinic 1, according to Clinic 0").wait_for()


@pytest.mark.release
def test_a_link_that_was_not_copied_whole_says_so(clinic, open_link):
    link = share(clinic)["link"]
    page = open_link(link[:-3])
    page.get_by_text("The link is incomplete.").wait_for()
    page.goto(f"{link[:-4]}AAAA")  # in the same tab
    page.get_by_text("This link is not valid.").wait_for()
    page.goto(link.replace("#", "#AAAA")[:-4])
    page.get_by_text("This link is not valid.").wait_for()
    page.goto(f"{link}.")  # from the end of a sentence
    page.get_by_text("Clinic 1 shares images with you.").wait_for()
