"""Ordinary histories of a study that gets a further series after its report.

A comment names the sample file of pydicom or dcm_qa that has a kind's SOP class, modality and Image
Type. The other kinds have no public sample there, and follow PS3.3.
"""

import json
from typing import NamedTuple

import pytest

from meshpacs.features.reports.needs import NeedMark
from meshpacs.features.reports.versions import Lineage
from meshpacs.features.reports.views import DraftView
from tests.dataset.small_files import dataset, part10
from tests.dicom.scp.dates import today
from tests.features.reports.test_reopenings import foreign_report, made
from tests.features.reports.test_report_needs import imported, mark
from tests.features.reports.test_report_states import listed
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, browser

pytestmark = pytest.mark.expensive


class Kind(NamedTuple):
    sop_class: str
    modality: str
    image_type: str = ""


CT = Kind("2", "CT", r"ORIGINAL\PRIMARY\AXIAL")  # CT_small
MR = Kind("4", "MR", r"ORIGINAL\PRIMARY\M\ND\MOSAIC")  # dcm_qa, Siemens
TOSHIBA_MR = Kind("4", "MR", r"DERIVED\SECONDARY\OTHER")  # MR_small
MPR = Kind("4", "MR", r"DERIVED\SECONDARY\MPR\CSA MPR\\CSAPARALLEL\M\ND\NORM")  # examples_overlay
MIP = Kind("4", "MR", r"DERIVED\SECONDARY\PROJECTION IMAGE")  # dicomdirtests, Philips
PERFUSION = Kind("2.1", "CT", r"DERIVED\PRIMARY\PERFUSION\RCBF")  # eCT_Supplemental
RADIOGRAPH = Kind("1", "CR", r"DERIVED\PRIMARY")  # dicomdirtests, Agfa
CLIP = Kind("3.1", "US", r"DERIVED\PRIMARY\EPICARDIAL\0001")  # examples_ybr_color
BONE_SCAN = Kind("7", "NM", r"DERIVED\PRIMARY\WHOLE BODY\EMISSION")  # JPEG-lossy
CAPTURE = Kind("7", "OT", r"DERIVED \SECONDARY\OTHER")  # SC_rgb_gdcm_KY
SEGMENTATION = Kind("66.4", "SEG", r"DERIVED\PRIMARY")  # liver_1frame
STILL = Kind("7", "US", r"ORIGINAL\PRIMARY\OBSTETRICAL")  # examples_palette, but as a capture
DERIVED_STILL = Kind("7", "US", r"DERIVED\PRIMARY\SMALL PARTS")  # examples_jpeg2k, likewise
FLUOROSCOPY = Kind("12.2", "RF", r"ORIGINAL\PRIMARY\SINGLE PLANE")
LAST_IMAGE_HOLD = Kind("7", "RF", r"ORIGINAL\SECONDARY")
SCREEN_SAVE = Kind("4", "MR", r"DERIVED\SECONDARY\SCREEN SAVE")
DOSE_SCREEN = Kind("7", "CT", r"DERIVED\SECONDARY")
COLOUR_MAP = Kind("7", "PT", r"DERIVED \SECONDARY")
REGISTRATION = Kind("66.1", "REG")
MEASUREMENT = Kind("11.1", "PR")


class History(NamedTuple):
    examined: list[Kind]
    """The series that the AE DEVICE has sent before the report."""
    sender: str
    late: Kind
    report: str = "signed"
    """`signed` here, `waited` for its first image, or the AE title that has sent it."""
    made_at: str = "1100"
    """When the late series was made. Another program's report is of 12:00."""


REOPENING = {
    "a further sequence": History([MR], "DEVICE", MR),
    "the scanner's reformat": History([MR], "DEVICE", MPR),
    "a sequence that says derived": History([MR, TOSHIBA_MR], "DEVICE", TOSHIBA_MR),
    "derived without an original": History([TOSHIBA_MR, CAPTURE], "OTHER", TOSHIBA_MR),
    "another modality's derived series": History([CT], "OTHER", MIP),
    "a primary perfusion map": History([CT], "OTHER", PERFUSION),
    "a radiograph from another reader": History([RADIOGRAPH], "OTHER", RADIOGRAPH),
    "stills from another device": History([CLIP], "OTHER", STILL),
    "the device's derived stills": History([CLIP], "DEVICE", DERIVED_STILL),
    "a last image hold": History([FLUOROSCOPY], "OTHER", LAST_IMAGE_HOLD),
    "a further bone scan": History([BONE_SCAN], "DEVICE", BONE_SCAN),
    "a series that was stuck in the queue": History([CT], "DEVICE", CT, "RIS"),
    "a router's series made after its report": History([CT], "DEVICE", CT, "DEVICE", "1300"),
}
HARMLESS = {
    "a workstation's reformat": History([MR], "OTHER", MPR),
    "a projection after another program's report": History([MR], "OTHER", MIP, "RIS", "1300"),
    "a screen save through a router": History([MR], "DEVICE", SCREEN_SAVE),
    "a segmentation through a router": History([CT], "DEVICE", SEGMENTATION),
    "a registration": History([CT], "OTHER", REGISTRATION),
    "a program's colour map": History([MR], "OTHER", COLOUR_MAP),
    "the scanner's dose screen": History([CT], "DEVICE", DOSE_SCREEN),
    "a capture through a router": History([RADIOGRAPH], "DEVICE", CAPTURE),
    "a workstation's copy of a frame": History([CLIP], "OTHER", DERIVED_STILL),
    "a former archive sends the report early": History([CT], "DEVICE", CT, "DEVICE"),
    "it sends stills after their report": History([CLIP], "DEVICE", STILL, "DEVICE"),
    "the report was here before the images": History([CT], "DEVICE", CT, "waited"),
}


def image(kind, series, number=1, **values):
    uid, sop_class = f"1.1.{series}.{number}", f"1.2.840.10008.5.1.4.1.1.{kind.sop_class}"
    values = {"PatientID": "4711", "StudyDate": today(), **ANNA, **values}
    named = {"SOPClassUID": sop_class, "Modality": kind.modality, "ImageType": kind.image_type}
    return part10(
        dataset(uid, "1.1", f"1.1.{series}", **named, **values), sop=uid, sop_class=sop_class
    )


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def state(person, **form):
    found = (await listed(person, **form)).get("1.1")
    is_unread = found in ("unread", "incomplete")
    assert ("1.1" in await listed(person, "unread", **form)) == is_unread
    return found


async def marked_as_new(person):
    events = map(json.loads, (await person.get("/images/1.1/contents")).body.splitlines())
    return [*[event for event in events if "series" in event][-1].get("late", ())]


@pytest.mark.parametrize("name", [*REOPENING, *HARMLESS])
async def test_what_was_acquired_reopens_a_study_and_what_was_derived_does_not(
    mesh, tmp_path, name
):
    history, reopens = (REOPENING | HARMLESS)[name], name in REOPENING
    node = await mesh.founder(issuer="NORD")
    reports = node.service.reports
    await store(node, "DEVICE", *(image(kind, n) for n, kind in enumerate(history.examined, 1)))
    if history.report == "signed":
        await reports.sign("1.1", "Normal", signer="Eva")
    elif history.report == "waited":
        await reports.receive("1.1", "key", "Normal", lineage=Lineage(has_waited=True))
    else:
        await store(node, history.report, foreign_report(**made("20200101", "1200")))
    await store(node, history.sender, image(history.late, 5, **made("20200101", history.made_at)))
    person = await browser(node.service, tmp_path / "web")
    assert await state(person) == ("incomplete" if reopens else "reported")
    assert await marked_as_new(person) == ["1.1.5"] * reopens
    assert (await reports.whole("1.1")).has_late_images == reopens


@pytest.mark.parametrize(("sender", "expected"), [("DEVICE", "incomplete"), ("OTHER", "reported")])
async def test_all_clinics_agree_on_a_late_reformat(mesh, tmp_path, sender, expected):
    nord = await mesh.founder(issuer="NORD")
    sued = await mesh.member("Sued", nord)
    await store(nord, "DEVICE", image(MR, 1))
    await nord.service.reports.sign("1.1", "Normal", signer="Eva")
    await sued.fetch("1.1")
    await store(nord, sender, image(MPR, 2))
    for node in (nord, sued):
        person = await browser(node.service, tmp_path / f"web of {node.name}")
        assert await state(person) == expected
        assert await marked_as_new(person) == ["1.1.2"] * (sender == "DEVICE")
        await node.fetch("1.1")
        assert (await node.service.reports.whole("1.1")).has_late_images == (sender == "DEVICE")


@pytest.mark.parametrize(("sender", "expected"), [("DEVICE", "incomplete"), ("OTHER", "reported")])
async def test_a_replaced_reformat_reopens_only_from_the_scanner(mesh, tmp_path, sender, expected):
    node = await mesh.founder(issuer="NORD")
    await store(node, "DEVICE", image(MR, 1))
    await store(node, sender, image(MPR, 2))
    await node.service.reports.sign("1.1", "Normal", signer="Eva")
    await store(node, sender, image(MPR, 2, pixels=b"\0\0"))
    await node.service.corrections.publish()
    assert await state(await browser(node.service, tmp_path / "web")) == expected


async def test_a_mark_ends_with_the_scanners_reformat_but_not_a_workstations(mesh, tmp_path):
    node = await mesh.founder(issuer="NORD")
    person = await browser(node.service, tmp_path / "web")
    await store(node, "DEVICE", image(MR, 1))
    await mark(node, NeedMark.NOT_NEEDED, "1.1")
    await store(node, "OTHER", image(MPR, 2))
    assert await state(person) is None
    await store(node, "DEVICE", image(MPR, 3))
    assert await state(person) == "unread"


async def test_a_segmentation_alone_waits_for_no_report(mesh, tmp_path):
    node = await mesh.founder(issuer="NORD")
    await store(node, "OTHER", image(SEGMENTATION, 1))
    assert await state(await browser(node.service, tmp_path / "web")) is None


async def test_an_old_series_that_begins_with_a_derived_image_waits_for_no_report(mesh, tmp_path):
    node = await mesh.founder(issuer="NORD")
    for number, (kind, series) in enumerate([(MR, 1), (MPR, 2), (MR, 2)]):
        await imported(
            node, tmp_path / str(number), image(kind, series, number, StudyDate="20200101")
        )
    assert await state(await browser(node.service, tmp_path / "web")) is None


@pytest.mark.parametrize("is_fetched", [False, True])
async def test_a_saved_measurement_changes_neither_ours_nor_unread(mesh, tmp_path, is_fetched):
    nord = await mesh.founder(issuer="NORD")
    sued = await mesh.member("Sued", nord, issuer="SUED")
    await imported(nord, tmp_path / "cd", image(MR, 1, StudyDate="20200101"))
    await (sued.fetch("1.1") if is_fetched else sued.service.attachments.learn_owners("1.1"))
    measurement = image(MEASUREMENT, 2, StudyDate="20200101", IssuerOfPatientID="NORD")
    await sued.service.attachments.store([measurement], "measured by eva")
    if is_fetched:
        await nord.fetch("1.1")
    assert sued.service.ownership.owns("1.1")
    for node in (nord, sued):
        person = await browser(node.service, tmp_path / f"web of {node.name}")
        assert await state(person) is await state(person, where="ours") is None
        address = (await person.post("/studies", {"where": "ours"})).headers["location"]
        rows = (await person.get(address.replace("?", "/found?"))).body
        assert (b"open-1.1" in rows) == (node is nord)
        assert await node.service.study_states.known_owners("1.1") == {nord.context.node}


async def test_only_a_draft_from_after_the_report_hides_it(mesh, tmp_path):
    node = await mesh.founder(issuer="NORD")
    reports, person = node.service.reports, await browser(node.service, tmp_path / "web")
    await store(node, "DEVICE", image(MR, 1))
    await reports.save_draft(DraftView("a", "1.1", "max", "Two words"))
    await reports.sign("1.1", "Normal", signer="Eva")
    assert await listed(person, "reported") == await listed(person, "draft") == {"1.1": "reported"}
    await reports.save_draft(DraftView("b", "1.1", "eva", "An addendum"))
    assert await listed(person) == {"1.1": "draft"}
