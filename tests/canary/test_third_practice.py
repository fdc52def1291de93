"""A practice that treats none of the canary's patients finds no name, ID or birth date.

West is searched as its administrator could: its files, each message that it has decrypted, and the
signed notes that it can open with the UIDs of the studies.
"""

import json
import sqlite3
import sys
from contextlib import closing
from functools import cached_property
from urllib.parse import urlencode

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.answers import AskBody
from meshpacs.mesh.protocol.codec import decode, pack, unpack
from meshpacs.mesh.protocol.messages import Ask, HealthReport, Recall
from meshpacs.mesh.signed_notes.study_notes import notes_key, stored_note, unseal
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.hiding.hidden_queries import open_envelope
from meshpacs.node.readers.grants import Subject, digest
from meshpacs.query.query import NamedPatient
from testbed.nodes import ending
from tests.canary import patients, places, recording_node
from tests.canary.clinics import Clinic, two_clinics, wait_until
from tests.canary.patients import CONTROL, CORRECTED, MERGED, RESTRICTED, Patient
from tests.features.research.collections.lab import ct

UNSOUGHT = Patient("unsought", 7)
"""Nobody searches for her: her report is signed, and she is restricted and erased."""

PATIENTS = CONTROL, CORRECTED, MERGED, RESTRICTED, UNSOUGHT

PRIORS = {number: f"1.2.826.0.1.{number}" for number in (11, 12)}
"""The UIDs of South's own studies of `CONTROL`."""

HIDING_PLACES = {
    *(f"message {kind}" for kind in ("SeekPatients", "NameBoxes", "EmergencyBox")),
    "hidden part of a query",
    "envelope",
}
"""What a non-partner receives only from a practice that hides its patients from it."""


class RecordingClinic(Clinic):
    def command(self, *arguments):
        if arguments[0] != "up":
            return super().command(*arguments)
        script = recording_node.__file__, str(self.beside("decrypted"))
        return [sys.executable, "-P", *script, "--home", str(self.home), *arguments]

    def decrypted(self):
        """The place and the bytes of each message, and of each part of a query."""
        for line in self.beside("decrypted").read_text().splitlines():
            kind, _, text = line.partition(" ")
            data = bytes.fromhex(text)
            if kind != "message":
                yield kind, data
            elif isinstance(message := decode(data), Ask | Recall):
                body = unpack(AskBody, message.body)
                yield from self._parts(body.query, body.origin)
            else:
                yield f"message {type(message).__name__}", data

    def _parts(self, query, origin):
        yield "named in a query", ascii(query.named).encode()
        yield "keys of a query", ascii(query.keys).encode()
        yield "position in a query", ascii(query.order).encode()
        yield "query", pack(replace(query, named=None, keys=(), order=None, hidden=None))
        if (hidden := query.hidden) is None:
            return
        yield "hidden part of a query", pack(hidden)
        keys = self._link_keys
        for position in range(len(hidden.envelope) - 1):
            true_query = open_envelope(
                hidden.envelope, position, origin, public=keys.public, private=keys.private
            )
            yield "envelope", b"" if true_query is None else pack(true_query)

    @cached_property
    def _link_keys(self):
        return read_stored_identity(Home(self.home)).identity.link

    def notes(self):
        home = Home(self.home)
        identity = read_stored_identity(home)
        key = notes_key(identity.secret, identity.mesh)
        with closing(sqlite3.connect(home.notes)) as con:
            for (packed,) in con.execute("SELECT signed FROM notes"):
                note = stored_note(packed, by_founder=False).note
                for uid in ("", *PRIORS.values(), *(each.study for each in PATIENTS)):
                    yield f"note {note.act}", unseal(key, uid, note.sealed) or b""


def marks(patient):
    """A patient's marks, and the digests of her name that grants and retrievals have."""
    day, words = Subject.of(NamedPatient(patient.name, patient.born))
    yield from ((kind, mark.encode()) for kind, mark in patient.marks.items())
    for each in (*words.split(), digest(day, f"{patient.id} {patient.name}")):
        yield from (("digest", each.encode()), ("digest", bytes.fromhex(each)))
    for born in (patient.born, f"{patient.born[:4]}-02-03"):
        yield "born", born.encode()


def finds(contents):
    sought = [(f"{each.fate} {kind}", m.lower()) for each in PATIENTS for kind, m in marks(each)]
    lowered = {(place, data.lower()) for place, data in contents}
    return {f"{what} {place}" for place, data in lowered for what, mark in sought if mark in data}


def page(clinic, path, **form):
    """Show a page or send a form; return the address that follows, or else the text."""
    kind = {"Content-Type": "application/x-www-form-urlencoded"}
    status, body, headers = clinic.request("POST" if form else "GET", path, urlencode(form), kind)
    assert status < 400, body
    return headers.get("location") or body.decode()


def turn_page(clinic, patient):
    """Show the list that is sorted by patient, after this patient's row."""
    search = page(clinic, "/studies", sort="patient", period="any").partition("?")[2]
    after = json.dumps([f"{patient.name.lower()}\1{patient.id}", patient.study])
    search = page(clinic, f"/studies/page?{search}", after=after).partition("?")[2]
    page(clinic, f"/studies/found?{search}")


def search_by_each_way(clinic, patient):
    name, born, number = patient.name, patient.born, patient.id
    searches = [
        {"PatientName": name, "PatientBirthDate": born},
        {"PatientName": f"{patient.marks['name']}*"},
        {"PatientBirthDate": f"{born}-{born}"},
        {"PatientID": number, "IssuerOfPatientID": "NORTH"},
        {"PatientID": number, "StudyInstanceUID": patient.study},
        {"PatientID": number, "StudyDescription": patient.marks["text"]},
    ]
    places.search_by_c_find(clinic, searches)
    for keys in searches:
        assert clinic.request("GET", f"/dicomweb/studies?{urlencode(keys)}&limit=5")[0] < 300
        clinic.post("/v1/find", keys=[f"{key}={value}" for key, value in keys.items()], whole=True)
    clinic.post("/v1/find", keys=[f"PatientID={number}"], level="SERIES")
    clinic.post("/v1/find", all_text=f"{patient.marks['name']} {patient.marks['text']}")
    for text in (typed(patient), patient.marks["name"], number, f"{number}1", f"{number}^^^NORTH"):
        clinic.post("/v1/find", text=text)
        page(clinic, page(clinic, "/studies", text=text).replace("?", "/found?"))
    link = {"requestType": "PATIENT", "patientID": f"{number}^^^NORTH", "patientName": name}
    clinic.request("GET", page(clinic, f"/IHEInvokeImageDisplay?{urlencode(link)}"))
    places.as_workstation(clinic, number)
    page(clinic, "/scheduled/new/patient", patient_id=number)
    clinic.post("/v1/patients/check", patient_id=number, patient_name=name, birth_date=born)


def typed(patient):
    return f"Eva {patient.marks['name']} {patient.born[:4]}-02-03"


def bring_a_prior(north, south):
    """South receives studies of North's patient under its own ID, by each way in, and links her."""
    number = f"{CONTROL.id}s"
    attributes = CONTROL.attributes | {"PatientID": number}
    by_api, by_page = (ct(study, "", **attributes) for study in PRIORS)
    prior = PRIORS[11]
    described = {"study_uid": prior, "number": number, "issuer": "", "institution": ""}
    described |= {"patient_name": CONTROL.name, "birth_date": CONTROL.born}
    south.post("/v1/import/check", study=described)
    south.post("/v1/store", by_api, "application/dicom")
    upload = f"/upload/files?sizes={len(by_page)}"
    form = south.post(upload, by_page, "application/dicom")["files"][0]["ask"]
    kept = form.partition('name="patient" value="')[2].partition('"')[0]
    answer = json.loads(page(south, "/upload/answer", patient=kept, whose="ours"))
    south.post(f"{upload}&answers={answer['answer']}", by_page, "application/dicom")
    south.post("/v1/patients/priors", study_uid=prior)
    north.post("/v1/patients/priors", study_uid=CONTROL.study)
    for decision in ("confirm", "undo"):
        pair = [prior, CONTROL.study]
        south.post("/v1/patients/match", study_uids=pair, by="doctor", decision=decision)
    numbers = [number, f"{CONTROL.id}^^^NORTH"]
    south.post("/v1/patients/link", numbers=numbers, by="doctor", confirmed=True)
    page(south, f"/timeline/{prior}")
    assert south.request("POST", "/v1/export/medium", json.dumps({"patient": number}))[0] == 200
    south.post("/v1/patients/unlink", number=number, by="doctor")


def declare_emergencies(clinic, patient):
    """By name, by Patient ID, on the page and by UID."""
    reason = patient.marks["text"]
    by_name = [f"PatientName={patient.name}", f"PatientBirthDate={patient.born}"]
    assert clinic.post("/v1/find", keys=by_name, emergency=reason)["matches"]
    clinic.post("/v1/find", keys=[f"PatientID={patient.id}"], emergency=reason)
    search = page(clinic, "/studies", text=typed(patient))
    page(clinic, search.replace("?", "/emergency?"), reason=reason)
    clinic.post("/v1/fetch", study_uid=patient.study, emergency=reason)


def look_around(west, planted):
    """West uses each route with the UIDs, which are no secret among members."""
    list(places.answers(west, planted))
    list(places.found_by_c_find(west))
    for patient in (CONTROL, RESTRICTED):
        west.get(f"/v1/access?study={patient.study}&everywhere=")
        west.request("POST", "/v1/fetch", json.dumps({"study_uid": patient.study}))


def treat_and_decide(north, south, west):
    planted = patients.plant(CONTROL, north, south)
    for patient in (CORRECTED, MERGED, RESTRICTED):
        patients.plant(patient, north, south)
    bring_a_prior(north, south)
    for clinic in (north, south):
        clinic.say("dicom", "ae", "add", "DESK", "127.0.0.1", "--local-ids")
        list(places.answers(clinic, planted))
        search_by_each_way(clinic, CONTROL)
        clinic.post("/v1/kept", keys=[f"PatientID={CONTROL.id}"])
        unknown = f"{CONTROL.id}0"
        for about in (f"patient={CONTROL.id}", f"patient={unknown}", f"study={CONTROL.study}"):
            clinic.get(f"/v1/access?{about}&everywhere=")
    turn_page(north, CONTROL)
    north.post("/v1/patients/consent", patient=CONTROL.id)
    north.post("/v1/hold", study_uid=CONTROL.study)
    north.post("/v1/patients/opt-out", patient=CONTROL.id)
    other = {"name": f"{CORRECTED.marks['name']}s^Otto", "number": f"{CORRECTED.id}2"}
    north.post("/v1/correct", study_uid=CORRECTED.study, **other, confirmed=True)
    north.post("/v1/restrict", patient=RESTRICTED.id)
    search_by_each_way(north, RESTRICTED)
    declare_emergencies(south, RESTRICTED)
    patients.merge(MERGED, north)
    north.post("/v1/erase", study_uid=MERGED.study, reason="requested", confirmed=True)
    for clinic in (north, south):
        clinic.post("/v1/own-studies")
        clinic.post("/v1/health/acknowledge")
    look_around(west, planted)


def decide_without_a_search(north):
    uid, file = UNSOUGHT.study, north.beside("unsought.dcm")
    file.write_bytes(ct(UNSOUGHT.number, "", **UNSOUGHT.attributes))
    north.post("/v1/import", paths=[str(file)])
    north.post("/v1/reports/sign", study_uid=uid, text=UNSOUGHT.marks["text"], user="doctor")
    for path in ("/privacy/study/{}", "/privacy/patient/{}", "/patients/{}/accesses"):
        page(north, path.format(uid))
    page(north, "/privacy/restrict", patient=UNSOUGHT.id)
    turn_page(north, UNSOUGHT)
    page(north, "/privacy/restrict", patient=UNSOUGHT.id, off="on")
    page(north, f"/privacy/study/{uid}/erase", reason="requested")
    north.post("/v1/erase", study_uid=uid, reason="requested", confirmed=True)
    turn_page(north, UNSOUGHT)


def health_states(clinic):
    return [each["state"] for each in clinic.get("/v1/health/all")["clinics"][1:]]


def work_beside_west(tmp_path):
    """Let North and South treat the patients; return North and West, which have stopped."""
    west = RecordingClinic("West", tmp_path / "West", log_file=tmp_path / "West.log")
    with two_clinics(tmp_path) as (north, south, receiver), ending([west]):
        west.create("join", north.post("/v1/invite", local=True)["text"], receiver=receiver)
        west.up()
        north.say("config", "set", "health.share=West")
        for clinic, holder in ((north, south), (south, north), (west, north)):
            lists = "readers.browse=[]", f"copies.members={holder.name}"
            clinic.say("config", "set", *lists)
            clinic.post("/v1/config/reload")
        wait_until(lambda: str(west.get("/v1/peers")).count("'linked'") == 2)
        treat_and_decide(north, south, west)
        decide_without_a_search(north)
        wait_until(lambda: "requested" in str(west.get(f"/v1/erasures?study_uid={UNSOUGHT.study}")))
        north.get("/v1/health")
        wait_until(lambda: health_states(west) == ["current", "refused"])
        west.kill()  # which leaves the logs of its databases
    return north, west


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(600)
def test_an_uninvolved_practice_learns_no_patient(tmp_path):
    north, west = work_beside_west(tmp_path)
    contents = [*places.files(west), *west.decrypted()]
    assert {place for place, _ in contents} >= HIDING_PLACES
    assert not any(data for place, data in contents if place == "envelope")
    reports = {decode(data) for place, data in west.decrypted() if place == "message HealthReport"}
    assert any(each.health and each.health.problems for each in reports)
    assert {each for each in reports if not each.is_shared} == {HealthReport(is_shared=False)}
    assert "control digest file grants.sqlite" in finds(places.files(north))
    assert not finds(contents)
    assert not finds(west.notes())
