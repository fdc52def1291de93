"""Ordinary histories of one Patient ID: our patient is no stranger, and no stranger is she."""

import json
import re
from datetime import date, timedelta

import pytest

from meshpacs.archive.index import writer
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import HOUR_S, SECOND
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import Level
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.scp.c_find import OTHER_NAME
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.query.parser import parse_query
from meshpacs.web.page.todo.items import items_for
from meshpacs.web.users import UserRole
from tests.cli.served_node import run
from tests.client.test_node import call, client_of
from tests.dicom.running_server import running_server
from tests.dicom.scp.test_c_find import find
from tests.node.local_ids.test_local_patients import by_keys, retrieved
from tests.node.readers.practices import receive
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import browser, file
from tests.web.page.test_todo import listed
from tests.web.page.test_upload import _kept, _upload

PEOPLE = {
    "anna": ("Muster^Anna", "19700214"),
    "married": ("Roth^Anna", "19700214"),
    "twin": ("Muster^Berta", "19700214"),
    "misdated": ("Muster^Anna", "19710214"),
    "alias": ("Notfall^Mann", "19600101"),
    "unknown": ("Unknown^Male", ""),
    "karl": ("Brandt^Karl", "19400301"),
}
OLD = "20200305"


def days_ago(days):
    return f"{date.today() - timedelta(days):%Y%m%d}"  # noqa: DTZ011


class History:
    """The steps of a history. All people but the `others` have the Patient ID 7."""

    def __init__(self, mesh, nord, folder):
        self.mesh, self.nord, self.folder = mesh, nord, folder
        self.names = {}
        """By UID, the step that has made each study with that ID."""
        self.step = ""
        self.count = 0
        self.hours = 0

    async def play(self, steps):
        for self.step in steps.split(", "):
            verb, *arguments = self.step.split()
            await getattr(self, verb)(*arguments)

    def _study(self, who, institution, day, **more):
        self.count += 1
        uid = f"1.{self.count}"
        name, born = PEOPLE.get(who, (f"Holm^{who}", "19500302"))
        if who in PEOPLE:
            self.names[uid] = self.step
        values = {"PatientName": name, "PatientBirthDate": born, "InstitutionName": institution}
        return file(uid, "7" if who in PEOPLE else who, values | more, day, f"A{self.count}")

    def _others(self, institution, day, count=20):
        return [self._study(f"P{n}", institution, day) for n in range(int(count))]

    async def others(self, institution="Nord", count=20):
        await receive(self.nord, *self._others(institution, days_ago(0), count))

    async def exam(self, who, institution="Nord"):
        await store(self.nord, "CT", self._study(who, institution, days_ago(0)))

    async def prior(self, who, institution="Nord"):
        await store(self.nord, "PACS", self._study(who, institution, OLD))

    async def migrate(self, who, patients=20):
        others = self._others("Former", OLD, int(patients) - 1)
        await receive(self.nord, self._study(who, "Former", OLD), *others)

    async def cd(self, who, way="import", day=OLD):
        issuer = {"IssuerOfPatientID": "HOSPITAL"} if way == "issuer" else {}
        data = self._study(who, "Hospital", days_ago(1) if day == "fresh" else day, **issuer)
        if way == "upload":
            user = await browser(self.nord.service, self.folder / "upload")
            form = {"patient": _kept(await _upload(user, data)), "whose": "other", "issuer": "H"}
            answer = (await user.post("/upload/answer", form)).json["answer"]
            assert (await _upload(user, data, answer))["result"] == "stored"
        elif way == "store":
            await store(self.nord, "IMPORTER", data)
        else:
            await receive(self.nord, data)

    async def sued(self, who):
        sued = await self.mesh.member("Sued", self.nord, issuer="SUED")
        await store(sued, "CT", self._study(who, "Sued", days_ago(0)))

    async def link(self):
        ids = PatientId("7", "NORD"), PatientId("7", "SUED")
        await self.nord.service.match_decisions.link(*ids, "eva", confirmed=True)

    async def order(self, who):
        name, born = PEOPLE[who]
        save_entry(self.nord.home, Entry(name, "7", born, modality="CT", description="Knee"), "")

    async def later(self):
        self.hours += 2

    async def rebuild(self):
        """The index is lost a week later."""
        await self.nord.stop()
        self.hours += 7 * 24
        for path in self.nord.home.folder.rglob("index.sqlite*"):
            path.unlink()
        await self.nord.start()


@pytest.fixture
async def history(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        made = History(mesh, await mesh.founder(issuer="NORD"), tmp_path)
        monkeypatch.setattr(writer, "wall_us", lambda: wall_us() + made.hours * HOUR_S * SECOND)
        yield made


SENT, REFUSED, ASKED, SENT_AND_ASKED = "sent", "refused", "asked", "sent and asked"

# The steps; those whose studies the ID leaves out; what a retrieval does, and whether an order
# raises a question.
HISTORIES = [
    # A stranger stays out.
    ("others, exam anna, cd karl import", "cd karl import", SENT),
    ("others, exam anna, cd karl store", "cd karl store", SENT),
    ("others, exam anna, cd karl upload", "cd karl upload", SENT),
    ("others, exam anna, cd karl issuer", "cd karl issuer", SENT),
    ("others, exam anna, cd karl store fresh", "cd karl store fresh", SENT),
    ("others, exam anna, cd karl, cd X store fresh", "cd karl", SENT),
    ("others, others Hospital 19, exam anna, cd karl", "cd karl", SENT),
    ("others, exam anna, cd karl, rebuild", "cd karl", SENT),
    ("migrate anna, later, others, cd karl", "cd karl", SENT),
    ("migrate karl 19, others, exam anna", "migrate karl 19", SENT),
    ("others, others Renamed 3, exam anna Renamed, cd karl", "cd karl", SENT),
    ("exam anna, order anna, cd karl upload", "cd karl upload", SENT),
    ("cd karl issuer, order anna", "cd karl issuer", SENT),
    ("sued karl, order anna", "sued karl", SENT),
    ("exam anna, sued unknown", "sued unknown", SENT),
    ("exam unknown, sued unknown", "sued unknown", SENT),
    ("exam unknown, sued karl", "sued karl", SENT),
    ("exam anna, sued twin", "sued twin", SENT),
    ("others, exam anna, cd unknown", "cd unknown", SENT),
    # An order decides, and staff are asked.
    ("exam alias, order karl", "exam alias", ASKED),
    ("others, exam anna, order karl", "exam anna", ASKED),
    ("cd karl store, order anna", "cd karl store", ASKED),
    ("others, cd unknown, order karl", "cd unknown", ASKED),
    ("migrate karl, others, exam anna, order karl", "exam anna", SENT_AND_ASKED),
    # Our patient stays in. If the ID means two people, neither is sent as the other.
    ("migrate karl, others, exam anna", "", REFUSED),
    ("migrate karl, exam anna", "", REFUSED),
    ("migrate karl, others, exam anna, rebuild", "", REFUSED),
    ("others, others Renamed 25, prior karl, exam anna Renamed", "", REFUSED),
    ("others, others Renamed 1, exam karl Renamed, exam anna", "", REFUSED),
    ("others Nord 3, prior karl, exam anna", "", REFUSED),
    ("migrate anna, others, exam married", "", SENT),
    ("migrate anna, order married", "", SENT),
    ("others, exam anna, cd anna store", "", SENT),
    ("others, cd anna", "", SENT),
    ("exam unknown, order karl", "", SENT),
    ("others, exam unknown, order karl", "", SENT),
    ("migrate unknown, others, order karl", "", SENT),
    ("others, cd unknown", "", SENT),
    ("exam anna, sued anna", "", SENT),
    ("exam anna, sued married", "", SENT),
    ("exam anna, sued misdated", "", SENT),
    ("exam anna, sued twin, link", "", SENT),
    ("exam anna, sued unknown, link", "", SENT),
    ("sued unknown", "", SENT),
]


@pytest.mark.parametrize(("steps", "left_out", "outcome"), HISTORIES)
async def test_an_id_means_our_patient_after_an_ordinary_history(history, steps, left_out, outcome):
    await history.play(steps)
    nord = history.nord
    expected = {uid for uid, step in history.names.items() if step != left_out}
    assert len(expected) == len(history.names) - bool(left_out)
    assert await by_keys(nord, "PatientID=7") == expected
    if outcome in (REFUSED, ASKED):
        with pytest.raises(RetrievalFailed) as failure:
            await retrieved(nord, "7")
        assert (failure.value.comment == OTHER_NAME) == (outcome == ASKED)
    else:
        here = {uid for uid in expected if not history.names[uid].startswith("sued")}
        assert await retrieved(nord, "7") == here
    doubts = (await items_for(nord.service, UserRole.STAFF)).doubts
    asked = [history.names[doubt.study_uids[0]] for doubt in doubts.with_order]
    assert asked == ([left_out] if outcome in (ASKED, SENT_AND_ASKED) else [])


async def failing_ways(history, staff, keys="PatientID=7"):
    """The ways in whose search fails, and the page if it says that it may lack a study."""
    node = history.nord.service
    failing = set()
    async with running_server(node, issuer="NORD") as server, server.associate() as requestor:
        query = parse_query(keys.split("&"), Level.STUDY)
        *_, final = await find(requestor, Level.STUDY, query.keys)
    if final.status != statuses.SUCCESS:
        assert (final.status, final.comment) == (statuses.INCOMPLETE, OTHER_NAME)
        failing.add("C-FIND")
    history.count += 1
    (folder := history.folder / f"web{history.count}").mkdir()
    async with web_client(node, folder) as web:
        answer = await web.get(f"/studies?{keys}", "*/*")
    if answer.status_code != 200:
        assert (answer.status_code, "differs in name from the order" in answer.text) == (503, True)
        failing.add("QIDO-RS")
    client = await client_of(history.nord)
    values = dict(key.split("=") for key in keys.split("&"))
    for way, options in {"Python": {}, "Python with a limit": {"limit": 5}}.items():
        try:
            await call(client.find, **values, **options)
        except Unavailable:
            failing.add(way)
    _, *more = keys.split("&")
    for way, words in {"find": ["7"], "find all": ["7", "--with-strangers"]}.items():
        done = await call(run, "--home", str(history.nord.home.folder), "find", *words, *more)
        if done.exception:
            assert "differs in name from the order" in done.exception.what
            failing.add(way)
    address = (await staff.post("/studies", {"text": "7"})).headers["location"]
    events = await staff.get(address.replace("/studies", "/studies/found"))
    if "differs in name from the order" in json.loads(events.body.splitlines()[-1])["state"]:
        failing.add("page")
    return failing


ALL_WAYS = {"C-FIND", "QIDO-RS", "Python", "Python with a limit", "find", "page"}


async def dismiss_only_item(staff):
    (action,) = re.findall(
        r'action="(/todo/dismiss/\w+)"', (await staff.get("/todo")).body.decode()
    )
    await staff.post(action)


@pytest.mark.expensive
async def test_an_empty_search_fails_by_each_way_until_staff_have_answered(history):
    await history.play("exam alias, order karl")
    staff = await browser(history.nord.service, history.folder)
    assert await failing_ways(history, staff) == ALL_WAYS
    assert await listed(staff) == (["A study differs in name from the order"], 1)
    page = (await staff.get("/todo")).body.decode()
    assert all(text in page for text in ("Notfall", "Ordered for:", "Brandt"))
    assert (await staff.get("/patients/1.1/correct?todo")).status == 200
    await dismiss_only_item(staff)
    assert await listed(staff) == ([], 0)
    assert await failing_ways(history, staff) == set()
    assert await retrieved(history.nord, "7") == set()


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore::meshpacs.errors.IncompleteWarning")
async def test_once_the_ordered_patient_is_examined_staff_are_asked_only_once(history):
    await history.play("exam anna, order karl, exam karl")
    staff = await browser(history.nord.service, history.folder)
    assert await failing_ways(history, staff) == {"page"}
    assert await listed(staff) == (["Two names under one Patient ID"], 1)
    assert (await staff.get("/todo")).body.count(b"Workstations do not find this study") == 1
    await dismiss_only_item(staff)
    assert await listed(staff) == ([], 0)
    assert await failing_ways(history, staff) == set()


@pytest.mark.expensive
@pytest.mark.parametrize("steps", ["exam anna, cd karl store", "sued karl, order anna"])
async def test_an_empty_search_succeeds_if_no_order_has_left_out_our_study(history, steps):
    await history.play(steps)
    staff = await browser(history.nord.service, history.folder)
    keys = "PatientID=7" if "order" in steps else f"PatientID=7&StudyDate={OLD}"
    assert await failing_ways(history, staff, keys) == set()


async def test_an_order_that_leaves_out_a_study_of_a_shared_issuer_fails_the_retrieval(history):
    sued = await history.mesh.member("Sued", history.nord, issuer="NORD")
    await store(sued, "CT", history._study("alias", "Sued", days_ago(0)))
    await history.play("order karl")
    with pytest.raises(RetrievalFailed, match=OTHER_NAME):
        await retrieved(history.nord, "7")
