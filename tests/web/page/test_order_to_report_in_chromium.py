"""From the order to the report at two separate practices. Nobody types the patient."""

import shutil
from pathlib import Path
from time import monotonic

import pytest
from playwright.sync_api import expect
from pydicom import dcmread
from pydicom.data import get_testdata_file
from pynetdicom import AE

from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user, change_user
from testbed.nodes import free_ports, mesh
from tests.dicom.scp.dates import today
from tests.dicom.scp.test_mpps import MPPS, STEP, begun, ended
from tests.features.practice_software.results.practice import EVA, gdt_fields, gdt_file
from tests.interop.hl7_receivers import HERE, hl7_receiver
from tests.interop.peer import run
from tests.waiting import HANG_S
from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(400)]

ORDER = (
    "MSH|^~\\&|PVS|NORD|PACS|NORD|20260101||ORM^O01|1|P|2.3.1||||||UNICODE UTF-8\r"
    "PID|1||7||Müller^Eva||19700131|F\rORC|NW|P1\rOBR|1|P1||CTTH^CT thorax"
)
OPINION, REPORT = "Größe unverändert.", "No growth | <b>control</b> in a year."


def dcmtk(program, node, *words):
    """Run DCMTK's program; pynetdicom has some with the same names."""
    if not (other := shutil.which("dcmdump")):
        pytest.skip("needs DCMTK")
    run(
        Path(other).with_name(program),
        "-aec",
        "MESHPACS",
        "127.0.0.1",
        str(node.dicom_port),
        *words,
    )


def store(node, folder, **values):
    image, study = dcmread(get_testdata_file("CT_small.dcm")), values["StudyInstanceUID"]
    image.update(values | {"SeriesInstanceUID": f"{study}.1", "SOPInstanceUID": f"{study}.1.1"})
    image.save_as(folder / "image.dcm", enforce_file_format=True)
    dcmtk("storescu", node, folder / "image.dcm")
    return image.SOPInstanceUID


def examine(node, folder):
    """Do as a modality does: all that it knows of the patient is from the worklist."""
    keys = *EVA, "PatientSex", "AccessionNumber", "StudyInstanceUID"
    asked = (word for key in (*keys, "0040,0100") for word in ("-k", key))
    dcmtk("findscu", node, "-W", "-X", "-od", folder, *asked)
    (entry,) = map(dcmread, folder.glob("rsp*.dcm"))
    values = {key: str(entry[key].value) for key in keys}
    step = begun(entry.AccessionNumber, study=entry.StudyInstanceUID, **{k: values[k] for k in EVA})
    step.ScheduledStepAttributesSequence[0].update(entry.ScheduledProcedureStepSequence[0])
    modality = AE("CT1")
    modality.add_requested_context(MPPS)
    association = modality.associate("127.0.0.1", node.dicom_port, ae_title="MESHPACS")
    assert association.send_n_create(step, MPPS, STEP)[0].Status == 0
    uid = store(node, folder, StudyDate=today(), StudyDescription="CT thorax", **values)
    assert association.send_n_set(ended(uid), MPPS, STEP)[0].Status == 0
    association.release()
    return entry.StudyInstanceUID


def eventually(page, condition):
    end_s = monotonic() + HANG_S
    while not condition():
        assert monotonic() < end_s
        page.wait_for_timeout(100)


def sign(page, text):
    page.wait_for_url("**/images/*")
    expect(page.locator("[data-part=state]:visible")).to_have_count(0)
    page.once("dialog", lambda dialog: dialog.accept())
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill(text)
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report").last).to_contain_text(text)


@pytest.fixture
def practices(tmp_path):
    def prepare(nodes):
        for node in nodes:
            node.run("config", "set", "hl7.listen=127.0.0.1:0", "hl7.hosts=127.0.0.1")
            for role in (UserRole.STAFF, UserRole.ADMINISTRATOR):
                add_user(Home(node.home).users_file, role, role, PASSWORD)
            change_user(Home(node.home).users_file, "staff", signs_as=f"Doctor of {node.name}")

    with mesh(tmp_path, 2, prepare) as nodes:
        for node in nodes:
            node.run("config", "set", "readers.browse=")
        prior = EVA | {"PatientID": "S-99", "StudyDescription": "Earlier CT"}
        store(nodes[1], tmp_path, StudyInstanceUID="1.2.9", **prior)
        assert "1.2.9" not in str(nodes[0].run("find", codes=(0, 1)))
        yield nodes


def save_setting(page, key, value):
    page.locator(f"[name='{key}']").fill(value)
    page.get_by_role("button", name="Save").click()
    page.locator(".confirmation").wait_for()


def read_with_a_colleague(page, link, south, open_page):
    """Compare with the prior, ask the other practice while it is off, and sign."""
    page.goto(link)
    page.get_by_role("link", name="Earlier CT").click()
    page.wait_for_url("**with=1.2.9")
    expect(page.locator("[data-part=state]:visible")).to_have_count(0)
    page.goto(page.locator("a[href*='/questions/new/']").first.get_attribute("href"))
    south.down()
    page.get_by_label(south.name).check()
    page.locator("#f-text").fill("Has it grown?")
    page.get_by_role("button", name="Send question").click()
    expect(page.locator("[data-state=waiting]")).to_be_visible()

    south.up()
    colleague = open_page(south, "/questions", role="staff")
    colleague.locator("#received a").click()
    expect(colleague.get_by_text("Has it grown?")).to_be_visible()
    colleague.locator("#f-text").fill("It has not.")
    with colleague.expect_popup() as viewer:
        colleague.get_by_role("link", name="View images").click()
    sign(viewer.value, OPINION)
    viewer.value.close()
    colleague.get_by_label("Answer with our signed report").check()
    colleague.get_by_role("button", name="Send answer").click()

    page.get_by_role("link", name="Show the new answer").click()
    expect(page.locator(".answer .written").first).to_have_text("It has not.")
    page.goto(link)
    sign(page, REPORT)
    for each in (page, colleague):
        each.goto("about:blank")


def test_from_an_hl7_order_to_the_report_at_a_receiver(practices, open_page, tmp_path):
    (north, south), (port,) = practices, free_ports(1)
    save_setting(open_page(north, "/settings/practice"), "hl7.send_to", f"127.0.0.1:{port}")
    with hl7_receiver("medplum", port, tmp_path) as received:
        listening = Home(north.home).running()["hl7"][0].rpartition(":")[2]
        assert "AA" in run("node", HERE / "hl7_sender.js", "simple-hl7", listening, "utf8", ORDER)
        page = open_page(north, "/scheduled", role="staff")
        expect(page.locator(".priors")).to_contain_text("Earlier CT")
        study = examine(north, tmp_path)
        eventually(page, received)
        read_with_a_colleague(
            page, received()[0]["values"][0].replace("\\T\\", "&"), south, open_page
        )
        eventually(page, lambda: len(received()) == 3)
    assert [(e["family"], e["placer"], e["values"][-1], e["status"]) for e in received()] == [
        ("Müller", "P1", study, status) for status in "RFC"
    ]
    assert received()[1]["values"][0] == OPINION
    assert REPORT.replace("|", "\\F\\") in received()[2]["values"][0]


@pytest.mark.release
def test_from_a_gdt_request_to_the_result_file(practices, open_page, tmp_path):
    north, south = practices
    request, result = tmp_path / "CT01EDV1.GDT", tmp_path / "EDV1CT01.GDT"
    settings = open_page(north, "/settings/gdt")
    settings.locator("[name='gdt.devices']").fill("CT01")
    save_setting(settings, "gdt.folder", str(tmp_path))
    page = open_page(north, "/studies", role="staff")

    def next_result():
        eventually(page, result.exists)
        fields = gdt_fields(result.read_bytes())
        result.unlink()
        assert (fields[3000], fields[3101]) == (["7"], ["Müller"])
        return fields

    request.write_bytes(gdt_file(f8402="ALLG00"))
    eventually(page, lambda: not request.exists())
    page.goto("/scheduled")
    expect(page.locator(".priors")).to_contain_text("Earlier CT")
    study = examine(north, tmp_path)
    read_with_a_colleague(page, next_result()[6305][0], south, open_page)
    eventually(page, lambda: north.client().get("/v1/practice/results")["results"])
    (waiting,) = north.run("practice", "results", codes=(1,))["results"]
    assert north.run("practice", "results", "--send", waiting["id"]) == {"decided": 1}
    assert [next_result()[6220][-1] for _ in range(2)] == [OPINION, REPORT]

    request.write_bytes(gdt_file("6311"))
    page.goto("/gdt/show?from=EDV1")
    page.wait_for_url(f"**/patients/{study}")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Müller")
