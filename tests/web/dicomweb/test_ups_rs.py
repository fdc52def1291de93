"""UPS-RS: work items are made, found, performed and canceled, and subscribers hear of it."""

import json
from types import SimpleNamespace

import pytest
import trio

from meshpacs.node.worklist.work_items import FILTERED_WORKLIST, WORKLIST, WorkItems
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenRole
from tests.web.asgi_client import ask
from tests.web.known_callers import callers_with_token

ITEMS = "/dicomweb/workitems"


def _item(**values):
    texts = {
        "00741200": ("CS", "MEDIUM"),
        "00741204": ("LO", "Read the CT"),
        "00404005": ("DT", "20270107083000"),
        "00404041": ("CS", "READY"),
        "00100020": ("LO", "4711"),
    }
    return {tag: {"vr": vr, "Value": [text]} for tag, (vr, text) in (texts | values).items()}


def _state(state, transaction=""):
    transaction_uid = {"00081195": {"vr": "UI", "Value": [transaction]}} if transaction else {}
    return {"00741000": {"vr": "CS", "Value": [state]}} | transaction_uid


PERFORMED = {
    "00741216": {
        "vr": "SQ",
        "Value": [
            {
                "00404028": {"vr": "SQ", "Value": [{"00080100": {"vr": "SH", "Value": ["R1"]}}]},
                "00404019": {"vr": "SQ", "Value": [{"00080100": {"vr": "SH", "Value": ["READ"]}}]},
                "00404050": {"vr": "DT", "Value": ["20270107083100"]},
                "00404051": {"vr": "DT", "Value": ["20270107084000"]},
            }
        ],
    }
}


class Ups:
    def __init__(self, folder, role=TokenRole.STAFF):
        self.work_items = WorkItems(folder / "work-items.sqlite")
        callers, self.token = callers_with_token(folder / role, role)
        node = SimpleNamespace(work_items=self.work_items, revision=SimpleNamespace(now=int))
        self.app = dicomweb_app(node, callers)

    async def __call__(self, method, path, body=None, **headers):
        headers = {"authorization": f"Bearer {self.token}"} | headers
        return await ask(self.app, method, ITEMS + path, body, headers=headers)

    async def listen(self, title, events, *, task_status):
        """Collect the events of a subscriber."""
        never = trio.Event()
        messages = [{"type": "websocket.connect"}]

        async def receive():
            if not messages:
                await never.wait()
            return messages.pop()

        async def send(message):
            if message["type"] == "websocket.accept":
                task_status.started()
            else:
                events.append(json.loads(message["text"]))

        scope = {
            "type": "websocket",
            "path": f"/dicomweb/subscribers/{title}",
            "headers": [(b"authorization", f"Bearer {self.token}".encode())],
            "query_string": b"",
            "root_path": "",
            "scheme": "ws",
            "subprotocols": [],
        }
        await self.app(scope, receive, send)


@pytest.fixture
async def ups(tmp_path):
    ups = Ups(tmp_path)
    yield ups
    await ups.work_items.close()


async def test_a_work_item_is_performed_from_its_creation_to_its_end(ups):
    made = await ups("POST", "?workitem=1.2.3", _item())
    assert (made.status, made.headers["location"][-8:]) == (201, "ms/1.2.3")
    assert (await ups("POST", "?1.2.3", _item())).status == 409
    (found,) = (await ups("GET", "?ProcedureStepState=SCHEDULED&PatientID=4711")).json
    assert found["00080018"]["Value"] == ["1.2.3"]
    assert (await ups("PUT", "/1.2.3/state", _state("IN PROGRESS"))).status == 400
    assert (await ups("PUT", "/1.2.3/state", _state("COMPLETED", "1.9"))).status == 409
    assert (await ups("PUT", "/1.2.3/state", _state("IN PROGRESS", "1.9"))).status == 200
    assert (await ups("PUT", "/1.2.3/state", _state("IN PROGRESS", "1.8"))).status == 409
    (shown,) = (await ups("GET", "/1.2.3")).json
    assert "00081195" not in shown  # the Transaction UID is the performer's secret
    assert (await ups("POST", "/1.2.3?transaction-uid=1.8", PERFORMED)).status == 400
    assert (await ups("PUT", "/1.2.3/state", _state("COMPLETED", "1.9"))).status == 409
    assert (await ups("POST", "/1.2.3?transaction-uid=1.9", PERFORMED)).status == 200
    assert (await ups("PUT", "/1.2.3/state", _state("COMPLETED", "1.9"))).status == 200
    again = await ups("PUT", "/1.2.3/state", _state("COMPLETED", "1.9"))
    assert (again.status, "already" in again.headers["warning"]) == (200, True)
    assert (await ups("GET", "?ProcedureStepState=SCHEDULED")).status == 204


async def test_a_part_of_the_worklist_is_found(ups):
    for number in range(5):
        await ups("POST", f"?workitem=1.2.{number}", _item())

    async def found(query):
        answer = await ups("GET", f"?PatientID=4711&{query}")
        items = answer.json if answer.status == 200 else []
        return [item["00080018"]["Value"][0][-1] for item in items]

    assert await found("limit=2&offset=1") == ["1", "2"]
    assert await found("offset=3") == ["3", "4"]
    assert await found("limit=0") == await found(f"offset={'9' * 18}") == []
    assert (await ups("GET", f"?limit={'9' * 5000}")).status == 400


async def test_work_items_survive_a_restart(ups, tmp_path):
    await ups("POST", "?workitem=1.2.3", _item())
    await ups.work_items.close()
    restarted = Ups(tmp_path / "again")
    restarted.work_items._path = tmp_path / "work-items.sqlite"
    assert (await restarted("GET", "/1.2.3")).status == 200
    await restarted.work_items.close()


async def test_subscribers_hear_of_new_work_items_and_of_their_changes(ups):
    events = []
    async with trio.open_nursery() as nursery:
        await nursery.start(ups.listen, "READER", events)
        subscribed = await ups("POST", f"/{WORKLIST}/subscribers/READER")
        assert subscribed.headers["content-location"].endswith("/dicomweb/subscribers/READER")
        await ups("POST", "?workitem=1.2.3", _item())
        await ups("PUT", "/1.2.3/state", _state("IN PROGRESS", "1.9"))
        assert (await ups("POST", "/1.2.3/cancelrequest", {})).status == 202
        await ups("POST", f"/{WORKLIST}/subscribers/READER/suspend")
        await ups("POST", "?workitem=1.2.4", _item())
        await ups("PUT", "/1.2.3/state", _state("CANCELED", "1.9"))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    told = [(e["00001002"]["Value"][0], e.get("00741000", {}).get("Value")) for e in events]
    assert told == [(1, ["SCHEDULED"]), (1, ["IN PROGRESS"]), (2, None), (1, ["CANCELED"])]
    assert {e["00001000"]["Value"][0] for e in events} == {"1.2.3"}
    assert (await ups("DELETE", f"/{WORKLIST}/subscribers/READER")).status == 200
    assert (await ups("DELETE", f"/{WORKLIST}/subscribers/READER")).status == 404


async def test_a_filtered_subscription_is_only_for_matching_work_items(ups):
    path = f"/{FILTERED_WORKLIST}/subscribers/READER"
    assert (await ups("POST", path)).status == 400
    assert (await ups("POST", f"{path}?filter=NoSuchName=1")).status == 400
    assert (await ups("POST", f"{path}?filter=PatientID=4712")).status == 201
    events = []
    async with trio.open_nursery() as nursery:
        await nursery.start(ups.listen, "READER", events)
        await ups("POST", "?workitem=1.2.3", _item())
        await ups("POST", "?workitem=1.2.4", _item(**{"00100020": ("LO", "4712")}))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert [e["00001000"]["Value"] for e in events] == [["1.2.4"]]


async def test_one_that_nobody_has_begun_is_canceled_at_once(ups):
    await ups("POST", "?workitem=1.2.3", _item())
    assert (await ups("POST", "/1.2.3/cancelrequest")).status == 202
    (canceled,) = (await ups("GET", "/1.2.3")).json
    assert canceled["00741000"]["Value"] == ["CANCELED"]
    assert "already" in (await ups("POST", "/1.2.3/cancelrequest")).headers["warning"]


async def test_what_is_wrong_is_refused_with_the_reason(ups, tmp_path):
    incomplete = await ups("POST", "", {"00741204": {"vr": "LO", "Value": ["Read"]}})
    assert "ScheduledProcedureStepStartDateTime" in incomplete.json["what"]
    assert (await ups("POST", "", _item(), **{"content-type": "text/xml"})).status == 400
    assert (await ups("GET", "?PatientId=1")).status == 400
    assert (await ups("GET", "/9.9")).status == 404
    viewer = Ups(tmp_path / "viewer", TokenRole.VIEWER)
    for method, path in (
        ("POST", ""),
        ("POST", "/1.2.3/subscribers/READER?deletionlock=true"),
        ("POST", "/1.2.3/subscribers/READER/suspend"),
        ("DELETE", "/1.2.3/subscribers/READER"),
    ):
        assert (await viewer(method, path, _item())).status == 403
    deep = "[" * 100_000
    assert (await ups("POST", "", deep)).status == 400


async def test_refusals_and_cut_lists_have_the_warnings_of_the_standard(ups):
    for number in range(3):
        await ups("POST", f"?workitem=1.2.{number}", _item())
    assert "There are 1 additional results" in (await ups("GET", "?limit=2")).headers["warning"]
    assert "warning" not in (await ups("GET", "?limit=2&offset=1")).headers
    assert "Only literal" in (await ups("GET", "?fuzzymatching=true")).headers["warning"]
    assert len((await ups("GET", "?PatientName=%22%22&emptyvaluematching=true")).json) == 3
    assert (await ups("PUT", "/1.2.0/state/READER", _state("IN PROGRESS", "1.9"))).status == 200
    for method, path, body, status, words in (
        ("POST", "?transaction-uid=1.8", PERFORMED, 400, "did not reference a claimed Workitem"),
        ("PUT", "/state", _state("CANCELED", "1.8"), 400, "The Transaction UID is incorrect."),
        ("PUT", "/state", _state("IN PROGRESS", "1.8"), 409, "the state of the UPS Instance"),
        ("PUT", "/state", _state("CANCELED", "1.9"), 200, ""),
        ("POST", "?transaction-uid=1.9", PERFORMED, 400, "the current state of the Workitem"),
        ("POST", "/cancelrequest/READER", {}, 202, "already in the requested state"),
    ):
        answer = await ups(method, f"/1.2.0{path}", body)
        assert (answer.status, words in answer.headers.get("warning", "")) == (status, True)


async def test_the_node_adds_label_times_and_return_keys(ups):
    await ups("POST", "?workitem=1.2.3", _item())
    reason = {"00741238": {"vr": "LT", "Value": ["Twice"]}}
    await ups("POST", "/1.2.3/cancelrequest", reason)
    (found,) = (await ups("GET", "")).json
    (progress,) = found["00741002"]["Value"]
    assert (progress["00741238"], "00741238" in found) == (reason["00741238"], False)
    assert all(each["Value"][0] for each in (progress["00404052"], found["00404010"]))
    assert (found["00741202"]["Value"], found["00100010"]) == (["meshpacs"], {"vr": "PN"})


@pytest.mark.parametrize(("lock", "reports"), [("true", 1), ("false", 0)])
async def test_only_a_global_subscription_with_lock_hears_of_old_items(ups, lock, reports):
    await ups("POST", "?workitem=1.2.3", _item())
    events = []
    async with trio.open_nursery() as nursery:
        await nursery.start(ups.listen, "READER", events)
        await ups("POST", f"/{WORKLIST}/subscribers/READER?deletionlock={lock}")
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert len(events) == reports
