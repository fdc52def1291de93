"""A practice that treats none of the canary's patients learns only what docs/security.md lists.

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
from meshpacs.node.core.init_join import read_stored_identity
from meshpacs.node.hiding.hidden_queries import open_envelope
from meshpacs.node.readers.grants import Subject, digest
from meshpacs.query.query import NamedPatient
from testbed.nodes import ending
from tests.canary import patients, places, recording_node
from tests.canary.clinics import Clinic, two_clinics, wait_until
from tests.canary.exceptions import THIRD_PRACTICE_LEARNS
from tests.canary.patients import CONTROL, CORRECTED, MERGED, RESTRICTED, Patient
from tests.canary.test_canary import is_listed
from tests.features.research.collections.lab import ct

UNSOUGHT = Patient("unsought", 7)
"""Nobody searches for her: her report is signed, and she is restricted and erased."""

PATIENTS = CONTROL, CORRECTED, MERGED, RESTRICTED, UNSOUGHT

HIDING_PLACES = {"message SeekPatients", "message NameBoxes", "hidden part of a query", "envelope"}
"""What a stranger receives only from a practice that hides its patients from it."""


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
                for uid in ("", *(each.study for each in PATIENTS)):
                    yield f"note {note.act}", unseal(key, uid, note.sealed) or b""


def marks(patient):
    """A patient's marks, and the digests of her name that grants and retrievals have."""
    day, words = Subject.of(NamedPatient(patient.name, patient.born))
    yield from ((kind, mark.encode()) for kind, mark in patient.marks.items())
    for each in (*words.split(), digest(day, f"{patient.id} {patient.name}")):
        yield from (("digest", each.encode()), ("digest", bytes.fromhex(each)))


def birth_date(patient):
    yield "born", patient.born.encode()


def finds(contents, marks_of=marks):
    sought = [(f"{each.fate} {kind}", m.lower()) for each in PATIENTS for kind, m in marks_of(each)]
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


def treat_and_decide(north, south):
    planted = patients.plant(CONTROL, north, south)
    for patient in (CORRECTED, MERGED, RESTRICTED):
        patients.plant(patient, north, south)
    for clinic in (north, south):
        list(places.answers(clinic, planted))
    turn_page(north, CONTROL)
    keys = [f"PatientName={CONTROL.name}", f"PatientBirthDate={CONTROL.born}"]
    south.post("/v1/find", keys=keys, emergency=CONTROL.marks["text"])
    north.get(f"/v1/access?patient={CONTROL.id}&everywhere=")
    north.post("/v1/patients/opt-out", patient=CONTROL.id)
    north.post("/v1/correct", study_uid=CORRECTED.study, name="Other, Otto", confirmed=True)
    north.post("/v1/restrict", patient=RESTRICTED.id)
    patients.merge(MERGED, north)
    north.post("/v1/erase", study_uid=MERGED.study, reason="requested", confirmed=True)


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
        treat_and_decide(north, south)
        decide_without_a_search(north)
        wait_until(lambda: "requested" in str(west.get(f"/v1/erasures?study_uid={UNSOUGHT.study}")))
        north.get("/v1/health")
        wait_until(lambda: health_states(west) == ["current", "refused"])
        west.kill()  # which leaves the logs of its databases
    return north, west


def assert_only_and_all(found, exceptions):
    assert not {each for each in found if each.startswith("unsought name")}
    assert not {each for each in found if not is_listed(each, exceptions)}
    for what, patterns in exceptions.items():
        assert any(is_listed(each, {what: patterns}) for each in found), f"not found: {what}"


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(600)
def test_an_uninvolved_practice_learns_only_the_exceptions(tmp_path):
    north, west = work_beside_west(tmp_path)
    contents = [*places.files(west), *west.decrypted(), *west.notes()]
    assert {place for place, _ in contents} >= HIDING_PLACES
    assert not any(data for place, data in contents if place == "envelope")
    reports = {decode(data) for place, data in west.decrypted() if place == "message HealthReport"}
    assert any(each.health and each.health.problems for each in reports)
    assert {each for each in reports if not each.is_shared} == {HealthReport(is_shared=False)}
    assert "control digest file grants.sqlite" in finds(places.files(north))
    assert_only_and_all(finds(contents) | finds(contents, birth_date), THIRD_PRACTICE_LEARNS)
