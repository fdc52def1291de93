"""After a decision about a patient, no file, route or message has her where it must not.

The patients are planted through every feature at two clinics. A new file or GET route is searched
without further ado. If the canary cannot reach it, the test fails until `exceptions.py` says why.
`CANARY_RELEASE=COMMIT` runs the nodes with an earlier release.
"""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import chain

import pytest

from meshpacs.common.home_layout import FOLLOWS, HOME_FILES
from meshpacs.node.core.config_file import load_config
from testbed.nodes import Broken
from tests.canary import places
from tests.canary.clinics import PASSWORD, Clinic, two_clinics, unpack_release, wait_until
from tests.canary.destinations import Destinations
from tests.canary.exceptions import MAY_STAY, MAY_STAY_AFTER_SNAPSHOT, NOT_PLANTED
from tests.canary.patients import (
    BLOCKED,
    CONTROL,
    CORRECTED,
    DELETED,
    ERASED,
    MERGED,
    RESTRICTED,
    merge,
    plant,
)
from tests.features.forwarding.receivers import storage_scp, webhook
from tests.releases import PREVIOUS_RELEASE

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(900)]

FORBIDDEN = {
    "North": (ERASED, DELETED, MERGED, CORRECTED, BLOCKED),
    "South": (ERASED, DELETED, MERGED, CORRECTED, RESTRICTED),
}
"""The patients whom each clinic must not have any more. South owns `BLOCKED`, North the others."""

DECIDED = {
    "links": [True], "opt-outs": True, "holds": True, "restrictions": True, "erasures": True,
    "bob": [], "AEs": False, "blocks": True,
}  # fmt: skip
"""What `Canary.decisions` returns while all of them stand."""

SETTLING_S = 20
"""Seconds after which a decision that has not come back counts as lost."""


def is_listed(text, exceptions):
    return any(fnmatchcase(text, each) for patterns in exceptions.values() for each in patterns)


class Canary:
    def __init__(self, north, south, receiver, destinations=None):
        self.north, self.south, self.receiver = north, south, receiver
        self.clinics = north, south
        self.may_stay = MAY_STAY
        self.destinations = destinations
        plant(DELETED, north, south)  # before the forwarding rules, which would keep her study
        wait_until(north.has_all_copies)  # else it would fetch the last copy back from a cache
        north.say("delete", DELETED.study, "--yes")
        if destinations:
            destinations.add_rules(north, lambda: receiver.is_on)
        self.planted = plant(BLOCKED, south, north)
        for patient in (CONTROL, ERASED, CORRECTED, RESTRICTED):
            self.planted += plant(patient, north, south)
        plant(MERGED, north, south)
        if destinations:
            destinations.finish(north, (CONTROL, ERASED, CORRECTED, RESTRICTED, MERGED))
        north.say("user", "add", "bob", "--role", "administrator", typed=PASSWORD)
        north.say("user", "change", "bob", "--signs-as", "Bob")
        north.say("dicom", "ae", "add", "OLD", "192.0.2.1")
        numbers = [CONTROL.id, f"{BLOCKED.id}^^^SOUTH"]
        north.post("/v1/patients/link", numbers=numbers, by="doctor", confirmed=True)
        self.faults = {}
        self.has_workstation = False

    def add_workstation(self):
        """Let North's workstation get South's patient as a confirmed prior of the control."""
        self.north.say("dicom", "ae", "add", "DESK", "127.0.0.1", "--local-ids")
        wait_until(lambda: self.finds(self.north, places.as_workstation(self.north, CONTROL.id)))
        self.has_workstation = True

    def start(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(Clinic.up, (each for each in self.clinics if each.process is None)))
        wait_until(lambda: all(map(Clinic.is_linked, self.clinics)))

    def stop(self):
        for clinic in self.clinics:
            clinic.end()

    def fill_caches(self):
        """Request everything, and return the routes that have refused each request."""
        reached = set()
        for clinic in self.clinics:
            reached |= {p for p, status, _ in places.answers(clinic, self.planted) if status < 400}
            clinic.request("GET", "/dicomweb/studies?limit=1")
        return {f"GET {route}" for route in places.routes()} - reached

    def has_filed(self):
        """Whether North has tried to send the erased patient's result, which waits its turn."""
        tables = dict(places.tables(self.north.home / "results.sqlite"))
        return ERASED.id.encode() in tables["filed"]

    def has_record(self):
        """Whether North has the record of the study that it has deleted, and no file of it."""
        name = DELETED.name.encode()
        tables = dict(places.tables(self.north.home / "archive" / "index.sqlite"))
        having = {place for place, data in places.files(self.north) if name in data}
        stored = {place for place in having if place.startswith("file archive/")}
        return name in tables["absent_studies"] and stored == {"file archive/index.sqlite"}

    def without_patient(self):
        """The files and tables that should follow decisions, but lack the erased patient."""
        marks = [each.encode() for each in ERASED.marks.values()]
        contents = [*places.files(self.north)]
        for row in (each for each in HOME_FILES if each.patients is FOLLOWS):
            found = [(place, data) for place, data in contents if place == f"file {row.name}"]
            if row.name.endswith(".sqlite") and found:
                tables = places.tables(self.north.home / row.name)
                found = [(f"table {name} of {row.name}", data) for name, data in tables]
            having = {place for place, data in found if any(mark in data for mark in marks)}
            yield from ({place for place, _ in found} or {f"file {row.name}"}) - having

    def decide(self):
        north, south = self.clinics
        north.post("/v1/patients/unlink", number=CONTROL.id, by="doctor")
        north.post("/v1/patients/opt-out", patient=CONTROL.id)
        north.post("/v1/hold", study_uid=CONTROL.study)
        north.say("user", "change", "bob", "--role", "viewer", "--signs-as", "")
        north.say("dicom", "ae", "remove", "OLD")
        other = {"name": "Other, Otto", "number": "4712", "birth_date": "1955-11-03"}
        north.post("/v1/correct", study_uid=CORRECTED.study, **other, confirmed=True)
        north.post("/v1/restrict", patient=RESTRICTED.id)
        south.say("config", "set", "readers.blocked=North")
        south.post("/v1/config/reload")
        merge(MERGED, north)
        for patient in (MERGED, ERASED, DELETED):
            north.post("/v1/erase", study_uid=patient.study, reason="requested", confirmed=True)

    def decisions(self):
        """The decisions that take a right away, as the clinics list them."""
        north, south = self.clinics
        users = north.run("user", "list")["users"]
        return {
            "links": [each["is_merge"] for each in north.get("/v1/patients/links")["links"]],
            "opt-outs": CONTROL.id in str(north.get("/v1/patients/opt-outs")),
            "holds": CONTROL.study in str(north.get("/v1/holds")),
            "restrictions": RESTRICTED.id in str(north.get("/v1/restrictions")),
            "erasures": "requested" in str(north.get("/v1/erasures")),
            "bob": [
                e for e in users if e["name"] == "bob" and (e["role"] != "viewer" or e["signs_as"])
            ],
            "AEs": "192.0.2.1" in (north.home / "dicom-aes.toml").read_text(),
            "blocks": bool(load_config(south.home / "config.toml").readers_blocked),
        }

    def finds(self, clinic, contents):
        return {
            text
            for place, data in contents
            for patient in FORBIDDEN[clinic.name]
            for kind, mark in patient.marks.items()
            if mark.lower().encode() in data.lower()
            if not is_listed(text := f"{patient.fate} {clinic.name} {kind} {place}", self.may_stay)
        }

    def shown(self, clinic):
        answers = ((place, body) for place, _, body in places.answers(clinic, self.planted))
        if self.has_workstation and clinic is self.north:
            answers = chain(answers, places.as_workstation(clinic, CONTROL.id))
        return self.finds(clinic, chain(answers, places.found_by_c_find(clinic)))

    def stored(self):
        """Stop both clinics, and search their files."""
        self.stop()
        return set().union(*(self.finds(each, places.files(each)) for each in self.clinics))

    def search(self, after):
        """Search both clinics, which are stopped afterwards."""
        found = set()
        with suppress(AssertionError):  # the lists are compared below
            wait_until(lambda: self.decisions() == DECIDED, SETTLING_S)
        found |= {f"lost: {name}" for name, now in self.decisions().items() if now != DECIDED[name]}
        for clinic in self.clinics:
            # A decision may have been on its way during the first search.
            found |= self.shown(clinic) and self.shown(clinic)
        assert CONTROL.name.encode() in self.south.request("GET", "/dicomweb/studies")[1]
        if self.destinations:
            found |= self.destinations.leaks(self.north)
        if self.stored():  # the text index is overwritten in the background
            self.start()
            found.update(*map(self.shown, self.clinics))
            found |= self.stored()
        got = (each for each in self.receiver.got if b"Kanarblocked" not in each)
        sent = (("withdrawal" if b"||W\r" in each else "sent", each) for each in got)
        found |= self.finds(self.north, sent)
        self.receiver.got.clear()
        for each in found:
            self.faults.setdefault(each, []).append(after)

    # ------------------------------------------------------------ what comes after the decisions

    def after_nothing(self):
        self.receiver.is_on = True

    def after_a_kill(self):
        self.receiver.is_on = False
        for clinic in self.clinics:
            clinic.put_back("snapshot")
        self.start()
        self.decide()
        for clinic in self.clinics:
            clinic.kill()
        self.receiver.is_on = True
        self.start()

    def _replace_each(self, replace_home):
        """Replace one home after the other. The other clinic knows the decisions."""
        self.start()
        for clinic in self.clinics:
            clinic.end()
            replace_home(clinic)
            self.start()
            with suppress(AssertionError):
                wait_until(lambda: self.decisions() == DECIDED, SETTLING_S)

    def after_a_restore(self):
        def restore(clinic):
            shutil.rmtree(clinic.home)
            clinic.run("restore", str(clinic.beside("backup")))

        self._replace_each(restore)

    def after_a_snapshot(self):
        self.may_stay = MAY_STAY | MAY_STAY_AFTER_SNAPSHOT
        self._replace_each(lambda clinic: clinic.put_back("snapshot"))
        for clinic in self.clinics:
            if "set back" not in str(clinic.get("/v1/health")):
                self.faults[f"{clinic.name} does not report the snapshot"] = []

    def after_joining_again(self):
        north, south = self.clinics
        north.up()
        south.home.rename(south.beside("old"))
        north.post("/v1/revoke", who="South")
        south.create("join", north.post("/v1/invite", local=True)["text"], receiver=self.receiver)
        self.start()
        north.post("/v1/handover", who="South", to="South")
        wait_until(
            lambda: south.request("POST", "/v1/handover/accept", '{"who": "South"}')[0] < 300
        )
        south.post("/v1/import", paths=[str(south.beside("old"))])


AFTERMATHS = [name for name in vars(Canary) if name.startswith("after_")]


@pytest.mark.parametrize(
    ("aftermaths", "behind_routers"),
    [
        pytest.param(["after_nothing", "after_a_restore"], False, id="restore"),
        pytest.param(AFTERMATHS, False, id="all", marks=pytest.mark.release),
        pytest.param(AFTERMATHS, True, id="routers", marks=pytest.mark.release),
    ],
)
def test_no_copy_of_a_patient_outlasts_a_decision(tmp_path, aftermaths, behind_routers):
    commit = os.environ.get("CANARY_RELEASE")
    release = commit and unpack_release(commit, tmp_path)
    with (
        storage_scp() as scp,
        webhook() as hook,
        two_clinics(tmp_path, release, behind_routers=behind_routers) as clinics,
    ):
        canary = Canary(*clinics, None if commit else Destinations(scp, hook))
        if not commit:
            wait_until(canary.has_filed)
            canary.add_workstation()
        canary.stop()
        assert commit or canary.has_record()
        unreached = {*canary.without_patient()}
        for clinic in canary.clinics:
            clinic.run("backup", str(clinic.beside("backup")), "--plain")
            clinic.save("snapshot")
        canary.start()
        unreached |= canary.fill_caches()
        canary.decide()
        for name in aftermaths:
            getattr(canary, name)()
            canary.search(name)
    faults = [f"{fault}: {', '.join(after)}" for fault, after in canary.faults.items()]
    faults += (f"not planted: {each}" for each in unreached if not is_listed(each, NOT_PLANTED))
    assert not faults, "\n".join(sorted(faults))


def test_the_previous_release_refuses_the_home_or_keeps_its_decisions(tmp_path):
    previous = unpack_release(PREVIOUS_RELEASE, tmp_path)
    with two_clinics(tmp_path, None) as clinics:
        canary = Canary(*clinics)
        canary.decide()
        north = canary.north
        wait_until(lambda: canary.decisions() == DECIDED)
        for release in (previous, None):
            north.end()
            north.release = release
            try:
                north.up()
            except Broken:
                if release is previous and "newer than" in north.log.read_text():
                    continue
                raise
            assert canary.decisions() == DECIDED
            _, studies, _ = north.request("GET", "/dicomweb/studies")
            assert CONTROL.name.encode() in studies
            assert not canary.finds(north, [("GET /dicomweb/studies", studies)])
