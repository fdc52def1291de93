"""Walks the forms for patients, privacy and *To do*."""

from itertools import count
from time import monotonic, strftime

import pytest
from playwright.sync_api import expect
from pydicom.uid import CTImageStorage, ExplicitVRLittleEndian
from pynetdicom import AE, AllStoragePresentationContexts, evt

from tests.web.page.viewer_studies import Study, code, item, pixels, reference
from tests.web.page.walk.steps import MARKS, REFUSED, walk

pytestmark = MARKS

ERASE, MOVE = "/privacy/study/{study}/erase", "/privacy/study/{study}/move"
CORRECT, ERASURES = "/patients/{study}/correct", "/privacy/erasures"
BELA = {"PatientName": "Other^Bela", "PatientBirthDate": "19550505", "PatientID": "B"}

_years = count(1901)


@pytest.fixture
def page(clinics, open_page):
    return open_page(clinics[0], "/settings/privacy", refusals=True)


@pytest.fixture
def store(clinics, tmp_path_factory):
    """A function that imports a study of a new patient, or of one who is `like` another's.

    Each of `series` has the values in which the image of a series differs.
    """

    def import_study(*series, like=None, at=0, **values):
        person = like.common if like else {"PatientBirthDate": f"{next(_years)}0214"}
        study = Study(tmp_path_factory.mktemp("study"), **person | values)
        study.images = [study.add("CT", n, **own) for n, own in enumerate(series or [{}], 1)]
        clinics[at].import_files(study.folder)
        return study

    return import_study


def form(path, *buttons, within="main", **fields):
    """A `fill` that follows the buttons to the last one. It fills the form of the first."""

    def fill(tab):
        tab.goto(path)
        first, *further = buttons
        button = tab.locator(within).get_by_role("button", name=first).first
        for name, value in fields.items():
            field = button.locator(f"xpath=ancestor::form//*[@name='{name}']")
            is_choice = name in ("reason", "series")
            field.select_option(value) if is_choice else field.fill(value)
        for name in further:
            with tab.expect_event("load"):
                button.click()
            button = tab.get_by_role("button", name=name).first
        button.wait_for()
        return button

    return fill


def decide(page, route, fill, **options):
    walk(page, route, fill, second_tab=REFUSED, **options)


def reload_until(page, path, selector):
    deadline_s = monotonic() + 30
    while page.goto(path) and not page.locator(selector).count():
        assert monotonic() < deadline_s, selector


def listed(clinic, what, study):
    rows = clinic.client().get(f"/v1/{what}")[what]
    return [row for row in rows if row["study_uid"] == study.uid]


def relation(clinic, *studies):
    body = {"study_uids": [study.uid for study in studies]}
    return clinic.client().post("/v1/patients/match", body)["relation"]


def erase(clinic, study, reason="faulty"):
    clinic.client().post("/v1/erase", {"study_uid": study.uid, "reason": reason, "confirmed": True})


def test_the_second_of_two_decisions_on_a_patient_is_refused(clinics, page, store):
    own = store()
    other = store(like=own, at=1, PatientID="S-1")
    path = f"/patients/{own.uid}"
    walk(page, "/timeline/{study}", form(path, "Different patient"), second_tab=REFUSED)
    assert relation(clinics[0], own, other) == "rejected"
    undo = form(path, "Undo")(page)
    with page.expect_event("load"):
        undo.click()
    assert relation(clinics[0], own, other) == "possible"


def test_a_study_is_erased_once_after_its_confirmation_page(clinics, page, store):
    study = store()
    fill = form(f"/privacy/study/{study.uid}", "Erase…", "Erase at all clinics", reason="faulty")
    decide(page, ERASE, fill)
    expect(page.get_by_role("heading", name="One image is erased")).to_be_visible()
    assert len(listed(clinics[0], "erasures", study)) == 1


@pytest.mark.release
def test_patients_are_linked_and_unlinked(clinics, page, store):
    own = store()
    other = store(like=own, at=1, PatientID="S-2")
    married = store(PatientID="M-2")
    path = f"/patients/{own.uid}"
    beside = form(f"/images/{own.uid}?with={other.uid}", "Same patient", within=".timeline")
    decide(page, "/timeline/{study}", beside)
    assert relation(clinics[0], own, other) == "same"
    walk(page, "/patients/{study}/find", form(path, "Show the patient", number="M-2"))
    decide(
        page, "/patients/{study}/link", form(path, "Show the patient", "Same patient", number="M-2")
    )
    decide(page, "/patients/{study}/unlink", form(path, "Unlink S-2"))
    assert [relation(clinics[0], own, study) for study in (other, married)] == ["possible", "same"]


@pytest.mark.release
def test_a_correction_keeps_its_text_and_is_confirmed(page, store):
    path = f"/patients/{store().uid}/correct"
    form(path, "Preview", name="Neu, Ida", birth_date="2999-01-01")(page).click()
    expect(page.locator("form [role=alert]")).to_contain_text("future")
    expect(page.locator("[name=name]")).to_have_value("Neu, Ida")
    walk(page, CORRECT, form(path, "Preview", name="Neu, Ida"))
    decide(page, CORRECT, form(path, "Preview", "Change at all clinics", name="Neu, Ida"))
    expect(page.locator("h1")).to_contain_text("Neu, Ida")


@pytest.mark.release
def test_staff_settle_studies_with_two_patients(clinics, open_page, store):
    studies = [store({}, BELA) for _ in range(2)]
    chosen, moved = (f"/patients/{study.uid}/correct?todo" for study in studies)
    page = open_page(clinics[0], "/todo", role="staff", refusals=True)
    walk(page, CORRECT, form(chosen, "All images are"))
    decide(page, CORRECT, form(chosen, "All images are", "Change at all clinics"))
    walk(page, MOVE, form(moved, "Move…"))
    decide(page, MOVE, form(moved, "Move…", "Move at all clinics"))
    page.goto("/todo")
    assert [page.locator(row_of(study)).count() for study in studies] == [0, 0]


@pytest.mark.release
def test_a_series_is_moved_back_or_erased(page, store):
    study = store({}, BELA)
    path = f"/privacy/study/{study.uid}"
    series = f"{study.uid}.2"
    move = form(path, "Move…", "Move at all clinics", "Undo the move", series=series)
    walk(page, MOVE, move)
    move(page)
    decide(page, ERASURES, form(path, "Undo the move"))
    walk(page, ERASE, form(path, "Erase the series", series=series))
    walk(page, ERASE, form(path, "Erase…", "Only this patient", reason="faulty"))
    expect(page.locator("h1")).to_have_text("Erase one image at all clinics?")


@pytest.mark.release
def test_a_legal_hold_and_an_erasure_are_decided(clinics, page, store):
    study = store()
    path, route = f"/privacy/study/{study.uid}", "/privacy/study/{study}/hold"
    decide(page, route, form(path, "Place a legal hold", reason="legal"))
    assert len(listed(clinics[0], "holds", study)) == 1
    decide(page, route, form("/settings/privacy", "End the legal hold"), asks=True)
    erase(clinics[0], study)
    decide(page, ERASURES, form(path, "Stop the erasure"))
    assert [row["state"] for row in listed(clinics[0], "erasures", study)] == ["stopped"]
    returned = store()
    erase(clinics[0], returned, "requested")
    clinics[0].import_files(returned.folder)
    decide(page, ERASURES, form("/settings/privacy", "Keep the study"))


@pytest.mark.release
def test_the_founder_approves_an_erasure(clinics, page, store):
    for _ in range(21):
        erase(clinics[1], store(at=1))
    reload_until(page, "/settings/privacy", "button[name=approve]")
    decide(page, ERASURES, form("/settings/privacy", "Approve"), asks=True)
    expect(page.get_by_role("button", name="Approve")).to_have_count(0)


@pytest.mark.release
def test_a_patient_is_restricted_and_consents(clinics, page, store):
    study = store()
    for fill in (
        form(f"/privacy/patient/{study.uid}", "Restrict to"),
        form("/settings/privacy", "Restrict to", patient=study.patient),
    ):
        walk(page, "/privacy/restrict", fill, asks=True)
        decide(page, "/privacy/restrict", form("/settings/privacy", "Lift the"), asks=True)
        assert clinics[0].client().get("/v1/restrictions")["patients"] == []
    page.request.post("/settings/readers", form={"browse": "all", "consent": "opt-in"})
    try:
        decide(page, "/privacy/consent", form(f"/patients/{study.uid}", "Record consent"))
        assert len(clinics[0].client().get("/v1/patients/consents")["patients"]) == 1
        decide(page, "/privacy/consent", form(f"/patients/{study.uid}", "Withdraw"), asks=True)
    finally:
        page.request.post("/settings/readers", form={"browse": "all", "consent": "opt-out"})
    with page.expect_event("load"):
        page.once("dialog", lambda dialog: dialog.accept())
        form("/settings/privacy", "Lift the")(page).click()


def row_of(study):
    return f"li:has([href$='/images/{study.uid}'])"


@pytest.mark.release
@pytest.mark.parametrize("button", ["Use the newer", "Use the first", "Same patient"])
def test_a_version_is_chosen(clinics, page, store, button):
    study = store(IssuerOfPatientID="HOME", **pixels(1))
    from_cd = {"PatientID": "CD-1", "IssuerOfPatientID": "CD"}
    changed = from_cd if button == "Same patient" else pixels(2)
    study.add("CT", SOPInstanceUID=study.images[0], InstanceNumber=1, **changed)
    clinics[0].import_files(study.folder)
    decide(page, "/conflicts", form("/todo", button, within=row_of(study)))
    decide(page, "/conflicts", form("/conflicts", "Remove", within=row_of(study)), asks=True)
    expect(page.locator(row_of(study)).get_by_role("button", name="Remove")).to_have_count(0)


@pytest.mark.release
@pytest.mark.parametrize(
    ("route", "button"),
    [
        ("/timeline/{study}", "Same patient"),
        ("/timeline/{study}", "Keep the ID for both"),
        ("/todo/dismiss/{key}", "Dismiss"),
    ],
)
def test_a_doubt_is_settled(page, store, route, button):
    today = strftime("%Y%m%d")  # old studies that come in bulk are folded into one item
    study = store(like=store(PatientName="Muster^Anna"), PatientName="Muster^Ida", StudyDate=today)
    reload_until(page, "/todo", row_of(study))
    decide(page, route, form("/todo", button, within=row_of(study)), asks=button != "Same patient")
    expect(page.locator(row_of(study))).to_have_count(0)


@pytest.mark.release
@pytest.mark.parametrize(("button", "erasures"), [("Erase the images", 1), ("Dismiss", 0)])
def test_a_rejection_note_is_decided(clinics, page, store, button, erasures):
    study = store({}, {})
    images = [reference(study.images[0])]
    series = [item(SeriesInstanceUID=f"{study.uid}.1", ReferencedSOPSequence=images)]
    study.add(
        "KO",
        9,
        ConceptNameCodeSequence=code("113037", "Rejected for Patient Safety Reasons"),
        CurrentRequestedProcedureEvidenceSequence=[item(ReferencedSeriesSequence=series)],
    )
    clinics[0].import_files(study.folder)
    decide(page, "/todo/rejections/{note}", awaited(page, button, study), asks=True)
    assert len(listed(clinics[0], "erasures", study)) == erasures


def awaited(page, button, study):
    """The `fill` for an item that a worker is about to list."""
    reload_until(page, "/todo", row_of(study))
    return form("/todo", button, within=row_of(study))


@pytest.mark.release
def test_a_refused_forwarding_is_retried_or_dismissed(clinics, page, tmp_path):
    status = 0xA900
    ward = AE("WARD")
    ward.supported_contexts = AllStoragePresentationContexts
    handlers = [(evt.EVT_C_STORE, lambda _: status)]
    port = ward.start_server(("127.0.0.1", 0), block=False, evt_handlers=handlers).server_address[1]
    try:
        clinics[0].run("dicom", "ae", "add", "WARD", f"127.0.0.1:{port}")
        rule = {"name": "ward", "to": "WARD", "keys": ["StudyDescription=Ward"], "quiet_s": 0}
        clinics[0].client().post("/v1/forwarding/add", rule)
        studies = [Study(tmp_path, StudyDescription="Ward") for _ in range(2)]
        clinics[0].run("dicom", "ae", "add", "CT", f"127.0.0.1:{port}")
        modality = AE("CT")
        modality.add_requested_context(CTImageStorage, ExplicitVRLittleEndian)
        sending = modality.associate("127.0.0.1", clinics[0].dicom_port, ae_title="MESHPACS")
        for study in studies:  # imported files are not forwarded
            assert sending.send_c_store(tmp_path / f"{study.add('CT')}.dcm").Status == 0
        sending.release()
        retry, dismiss = awaited(page, "Send", studies[0]), awaited(page, "Dismiss", studies[1])
        status = 0
        decide(page, "/todo/forwarding/{rule}/{study}", retry)
        decide(page, "/todo/forwarding/{rule}/{study}", dismiss, asks=True)
        expect(page.get_by_role("heading", name="Forwarding")).to_have_count(0)
    finally:
        ward.shutdown()


@pytest.mark.release
def test_to_do_shows_a_new_item_around_the_focus(page, store):
    first = store({}, BELA)
    page.clock.install()
    button = form("/todo", "Dismiss", within=row_of(first))(page)
    button.focus()
    second = store({}, BELA)
    page.clock.fast_forward(30_000)
    expect(page.locator(row_of(second))).to_be_visible()
    expect(button).to_be_focused()


@pytest.mark.release
def test_the_timeline_says_that_its_node_is_silent_and_recovers(page, store):
    study = store()
    page.clock.install()
    page.route("**/timeline/*", lambda route: route.fulfill(status=502, body="proxy"))
    page.goto(f"/images/{study.uid}")
    expect(page.locator(".live-notice")).to_contain_text("This node does not answer")
    page.unroute("**/timeline/*")
    page.clock.fast_forward(10_000)
    expect(page.locator(".timeline")).to_contain_text("This study")
    expect(page.locator(".live-notice")).to_have_count(0)
