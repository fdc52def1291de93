"""A node watches its listed AEs, and serves a caller's own title only at the caller's host."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.limits import MAX_KNOWN_CALLERS, MAX_RECENT_CALLERS
from meshpacs.common.structs import replace
from meshpacs.dataset.dates import DAY_US
from meshpacs.dicom import access_control
from meshpacs.dicom.access_control import REPEATED, AccessControl
from meshpacs.dicom.ae_activity import activity_of, refused_callers
from meshpacs.dicom.ae_registry import (
    RemoteAe,
    add_ae,
    move_ae,
    read_ae_registry,
    write_ae_registry,
)
from meshpacs.dicom.protocol.pdu import AssociateRequest, ProposedContext, UserInformation
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.node.incoming import recent_callers
from tests.dicom.running_server import FakeAeRegistry

OLD, NEW, THIRD = "192.0.2.7", "192.0.2.8", "192.0.2.9"
CT = RemoteAe("CT1", OLD, 104)
CT_IMAGE = "1.2.840.10008.5.1.4.1.1.2"
VERIFICATION = "1.2.840.10008.1.1"
FIND = "1.2.840.10008.5.1.4.1.2.2.1"
WORKLIST = "1.2.840.10008.5.1.4.31"


class Clinic:
    """Access control with an invented clock. No connection is opened."""

    def __init__(self) -> None:
        self.now_us = 1000 * DAY_US
        self.access = AccessControl(lambda: ("MESHPACS",), FakeAeRegistry(CT))

    def list(self, *entries: RemoteAe) -> None:
        self.access.ae_registry = FakeAeRegistry(*entries)

    def call(self, host, times=1, *, title="CT1", called="MESHPACS", wants=CT_IMAGE) -> None:
        contexts = (ProposedContext(1, wants, ("1.2.840.10008.1.2",)),)
        request = AssociateRequest(called, title, contexts, UserInformation(0, "1.2"))
        for _ in range(times):
            self.now_us += SECOND
            if self.access.rejection_of(request, host) is None:
                self.access.recent.note(title, host, listed_as=self.access.listed_as(title, host))

    def fail(self, wanted, why, detail="", times=REPEATED) -> None:
        for _ in range(times):
            self.call(OLD)
            self.access.recent.note_failure("CT1", OLD, wanted, why=why, detail=detail)

    def store(self) -> None:
        self.call(OLD)
        self.access.recent.note_study("CT1", OLD)
        self.access.recent.note_success("CT1", OLD, "store")

    def store_in_part(self) -> None:
        for _ in range(REPEATED):
            self.access.recent.note_study("CT1", OLD)
            self.fail("store", "image", "No study UID.", times=1)

    def nightly(self, **call) -> None:
        for _ in range(7):
            self.now_us += DAY_US
            self.call(OLD, **call)

    @property
    def problems(self):
        return list(self.access.refused_devices())

    def activity(self, entry):
        entries = self.access.ae_registry.titled(entry.title)
        return activity_of(entry, entries, self.access.recent.all())


@pytest.fixture
def clinic(monkeypatch) -> Clinic:
    clinic = Clinic()
    for module in (access_control, recent_callers):
        monkeypatch.setattr(module, "wall_us", lambda: clinic.now_us)
    return clinic


EVENTS = {
    "is served": lambda clinic: clinic.call(OLD),
    "stores": Clinic.store,
    "some invalid images each time": Clinic.store_in_part,
    "retrieves": lambda clinic: clinic.access.recent.note_success("CT1", OLD, "move"),
    "queries each day": lambda clinic: clinic.nightly(wants=FIND),
    "echo": lambda clinic: clinic.call(OLD, wants=VERIFICATION),
    "gets its worklist": lambda clinic: clinic.call(OLD, wants=WORKLIST),
    "new title queries": lambda clinic: clinic.call(OLD, REPEATED, title="VIEW", wants=FIND),
    "has a retired title": lambda clinic: clinic.list(replace(CT, title="CT0"), CT),
    "nightly echo": lambda clinic: clinic.nightly(wants=VERIFICATION),
    "nightly echo of a monitor": lambda clinic: clinic.nightly(title="MON", wants=VERIFICATION),
    "port scan": lambda clinic: clinic.call(THIRD, 50, title="NMAP", called="ANY-SCP"),
    "new title": lambda clinic: clinic.call(OLD, REPEATED, title="FACTORY"),
    "title in lower case": lambda clinic: clinic.call(OLD, REPEATED, title="ct1"),
    "factory reset": lambda clinic: clinic.call(OLD, REPEATED, title="FACTORY", called="PACS"),
    "new address": lambda clinic: clinic.call(NEW, REPEATED),
    "echo to a wrong title": lambda clinic: clinic.nightly(called="PACS", wants=VERIFICATION),
    "invalid images": lambda clinic: clinic.fail("store", "image", "No study UID."),
    "one invalid study": lambda clinic: clinic.fail("store", "image", times=1),
    "full disk": lambda clinic: clinic.fail("store", "disk_full"),
    "moves without a port": lambda clinic: clinic.fail("move", "no_port", "CT1"),
    "moves into a firewall": lambda clinic: clinic.fail("move", "not_delivered", "No answer"),
    "has no port": lambda clinic: clinic.list(replace(CT, port=0)),
    "gets a port": lambda clinic: clinic.list(CT),
    "new title is approved": lambda clinic: clinic.list(CT, replace(CT, title="FACTORY")),
    "has a second title": lambda clinic: clinic.list(CT, replace(CT, title="CT1_PRINT")),
    "its network is listed": lambda clinic: clinic.list(replace(CT, host="192.0.2.0/24")),
}


@pytest.mark.parametrize(
    ("history", "remedy"),
    [
        ("port scan", None),
        ("its network is listed, port scan", None),
        ("nightly echo", None),
        ("stores, nightly echo of a monitor", None),
        ("has no port, queries each day", None),
        ("one invalid study, stores, one invalid study, stores, one invalid study", None),
        ("full disk", None),
        ("new title, new title is approved", None),
        ("has a second title, new title, stores", None),
        ("new title queries, is served", None),
        ("new title, stores, new title", None),
        ("invalid images, stores", None),
        ("some invalid images each time, stores", None),
        ("has no port, moves without a port, gets a port", None),
        ("moves into a firewall, retrieves", None),
        ("stores, new title", f"ae add FACTORY {OLD} --service echo"),
        ("stores, new title, echo", "listed for CT1"),
        ("new title, gets its worklist, new title", "listed for CT1"),
        ("has a retired title, stores, new title", "listed for CT1"),
        ("stores, title in lower case", "listed for CT1"),
        ("stores, factory reset", "listed for CT1"),
        ("stores, new address", f"ae move CT1 {NEW}"),
        ("echo to a wrong title", "Enter MESHPACS"),
        ("stores, invalid images", "not stored: No study UID."),
        ("some invalid images each time", "not stored: No study UID."),
        ("invalid images, is served", "not stored: No study UID."),
        ("has no port, moves without a port, is served", f"ae add CT1 {OLD}:PORT"),
        ("moves into a firewall, stores", "fails: No answer. Check"),
    ],
)
def test_only_a_device_that_keeps_failing_is_a_problem(clinic, history, remedy):
    for event in history.split(", "):
        EVENTS[event](clinic)
    assert [remedy in problem.mend for problem in clinic.problems] == ([True] if remedy else [])


def test_refused_callers_are_listed_until_they_are_approved_or_served(clinic):
    clinic.call(NEW, title="US1")
    clinic.fail("store", "image", "No study UID.", times=1)
    refused = refused_callers([CT], clinic.access.recent.all())
    assert [(caller.title, caller.why, caller.detail) for caller in refused] == [
        ("CT1", "image", "No study UID."),
        ("US1", "unlisted", ""),
    ]
    clinic.store()
    assert not list(refused_callers([CT, RemoteAe("US1", NEW)], clinic.access.recent.all()))


@pytest.mark.parametrize("end", ["served", "moved", "removed", "given up"])
def test_a_listed_device_that_is_refused_repeatedly_is_a_problem_until_that_ends(clinic, end):
    clinic.call(OLD)
    clinic.call(NEW, REPEATED - 1)
    clinic.call(NEW, REPEATED, title="UNKNOWN")
    assert not clinic.problems
    clinic.call(NEW)
    clinic.now_us += 2 * DAY_US
    (problem,) = clinic.problems
    assert f"`meshpacs dicom ae move CT1 {NEW}`. Check the address at the device" in problem.mend
    match end:
        case "served":
            clinic.call(OLD)
        case "moved":
            clinic.list(replace(CT, host=NEW))
        case "removed":
            clinic.list()
        case _:
            clinic.now_us += DAY_US
    assert not clinic.problems


@pytest.mark.parametrize("end", ["allowed", "removed", "given up"])
def test_a_service_that_a_listed_device_keeps_asking_for_is_a_problem(clinic, end):
    clinic.list(replace(CT, services=("echo", "worklist")))
    for _ in range(REPEATED):
        assert not clinic.problems
        clinic.call(OLD, 2)  # it gets its worklist, and then cannot store
        clinic.access.recent.note_failure("CT1", OLD, "store", why="service", detail="store")
    clinic.now_us += 2 * DAY_US
    (problem,) = clinic.problems
    assert f"`meshpacs dicom ae add CT1 {OLD} --service store`" in problem.mend
    match end:
        case "allowed":
            clinic.list(CT)
        case "removed":
            clinic.list()
        case _:
            clinic.now_us += DAY_US
    assert not clinic.problems


def test_a_wrong_called_title_is_a_problem_only_from_the_listed_address(clinic):
    clinic.call(NEW, REPEATED, called="PACS")
    assert not clinic.problems
    clinic.call(OLD, REPEATED, called="PACS")
    assert "Enter MESHPACS" in clinic.problems[0].mend


def test_an_outsider_causes_one_problem_for_a_title_and_none_while_the_device_works(clinic):
    clinic.call(NEW, REPEATED)
    (first,) = clinic.problems
    clinic.call(THIRD, REPEATED)
    (problem,) = clinic.problems
    assert problem.identity == first.identity
    assert "ae move CT1 ADDRESS`" in problem.mend
    for number in range(20):
        clinic.call(OLD)
        clinic.now_us += DAY_US // 2
        clinic.call(f"198.51.100.{number}", REPEATED)
        assert not clinic.problems


def test_an_outsider_hides_a_moved_device_for_a_day_at_most(clinic):
    clinic.call(THIRD, REPEATED)
    clinic.call(OLD)
    clinic.call(NEW, REPEATED)
    clinic.now_us += DAY_US
    assert f"ae move CT1 {NEW}`" in clinic.problems[0].mend


def test_of_devices_that_share_a_title_only_a_silent_one_is_to_be_moved(clinic):
    clinic.list(CT, replace(CT, host=THIRD))
    clinic.call(NEW, REPEATED)
    assert f"ae move CT1 {NEW} --from FORMER`" in clinic.problems[0].mend
    clinic.call(THIRD)
    assert f"ae move CT1 {NEW} --from {OLD}`" in clinic.problems[0].mend
    assert clinic.activity(CT).last_contact_us == 0


def test_the_entry_of_a_network_is_not_to_be_moved(clinic):
    clinic.list(RemoteAe("CT1", "198.51.100.0/24", services=("store",)))
    clinic.call(NEW, REPEATED)
    assert f"ae add CT1 {NEW} --service store`" in clinic.problems[0].mend


def test_a_moved_entry_keeps_its_history_and_a_refusal_is_no_contact(clinic):
    clinic.call(OLD)
    clinic.access.recent.note_study("CT1", OLD)
    study_us = clinic.now_us
    clinic.call(NEW)
    before = clinic.activity(CT)
    assert (before.last_contact_us, before.last_study_us) == (study_us, study_us)
    assert (before.last_refusal_us, before.refused_host) == (clinic.now_us, NEW)
    clinic.list(moved := replace(CT, host=NEW))
    clinic.call(NEW)
    assert clinic.activity(moved) == replace(before, last_contact_us=clinic.now_us)


def test_outsiders_displace_neither_a_served_nor_a_refused_device(clinic, monkeypatch):
    assert MAX_KNOWN_CALLERS > MAX_RECENT_CALLERS
    monkeypatch.setattr(recent_callers, "MAX_KNOWN_CALLERS", 5)
    clinic.call(OLD)
    clinic.call(NEW, REPEATED)
    for number in range(2 * MAX_RECENT_CALLERS):
        clinic.call(THIRD, title=f"X{number}")
    assert clinic.problems
    for number in range(10):
        clinic.call(f"198.51.100.{number}")
    assert clinic.activity(CT).last_contact_us
    assert len(clinic.access.recent.all()) == 1 + 5 + MAX_RECENT_CALLERS


@pytest.mark.parametrize("host", ["192.168.7.300", "192.168.7", "192.168.7.300:104"])
def test_a_mistyped_address_is_refused_but_a_file_that_has_one_loads(tmp_path, host):
    file = tmp_path / "ae.toml"
    listed = RemoteAe("CT1", "192.0.2.777")
    write_ae_registry(file, [listed])
    for change in (add_ae, move_ae):
        with pytest.raises(LocalFault, match="is not an IP address"):
            change(file, "CT1", host)
    assert read_ae_registry(file) == (listed,)
    assert move_ae(file, "CT1", "192.000.002.008").host == NEW


def test_a_move_is_recorded_so_that_a_restore_does_not_admit_the_former_address(tmp_path):
    old = add_ae(tmp_path / "aes.toml", "CT1", OLD)
    new = move_ae(tmp_path / "aes.toml", "CT1", NEW)
    change = pending_changes(tmp_path)[-1]
    assert ({*change.removed}, {*change.added}) == ({*old.credentials}, {*new.credentials})


NETWORK = RemoteAe("CT1", "192.0.2.0/24")


@pytest.mark.parametrize(
    ("entries", "caller", "expected"),
    [
        ([CT, RemoteAe("CT1", NEW, 105)], NEW, [f"{NEW}:105"]),
        ([CT, RemoteAe("CT1", NEW, services=("move",))], NEW, [f"{NEW}:104"]),
        ([CT, NETWORK], NEW, [f"{NEW}:104"]),
        ([CT, replace(NETWORK, services=("move",))], NEW, []),
        ([CT, replace(NETWORK, services=("move",))], OLD, [f"{OLD}:104"]),
        ([RemoteAe("CT1", NEW)], NEW, []),
        ([replace(CT, host="ct.example")], NEW, ["ct.example:104"]),
        ([replace(CT, host="localhost")], "::1", ["localhost:104"]),
        ([replace(CT, host="127.0.0.2")], "127.0.0.1", ["127.0.0.2:104"]),
        ([CT], "127.0.0.1", ["127.0.0.1:104"]),
    ],
)
def test_a_callers_own_title_is_served_only_at_its_host(entries, caller, expected):
    registry = FakeAeRegistry(*entries)
    registry._addresses = {"ct.example": frozenset({NEW, THIRD})}
    assert [entry.address for entry in registry.own_destination("CT1", caller)] == expected
