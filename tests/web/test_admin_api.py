"""The admin API: its documents, streams, errors and access checks."""

from pathlib import Path

import pytest
import trio
from msgspec.structs import fields
from starlette.types import ASGIApp
from structlog.testing import capture_logs
from trio.testing import MockClock

from meshpacs.common.errors import Damaged, LocalFault, PeerFault, Unavailable
from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import MAX_ADMIN_BODY_BYTES
from meshpacs.common.members import Role
from meshpacs.dataset.attributes import Level
from meshpacs.dicom.protocol.storage_commitment import CommitmentReport
from meshpacs.dicom.scu.requestor import AeEndpoint
from meshpacs.node.storage_commitment import CommitmentResult
from meshpacs.operation.health.views import PeerView, StatusView
from meshpacs.query.query import Ball, Everyone, Query
from meshpacs.web import admin_node_routes
from meshpacs.web.admin_api import admin_app
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import NORD, STUDY, SUED
from tests.web.asgi_client import TOKEN, ask


def app_of(node: FakeNodeService, host: str = "127.0.0.1") -> ASGIApp:
    return admin_app(node, token=TOKEN, host=host)


ONE, TWO = InstanceReference("1.2", "1.2.1"), InstanceReference("1.2", "1.2.2")
IMAGES = Path.cwd().anchor + "images"


async def test_status_and_peers_have_every_field_of_their_views() -> None:
    status = await ask(app_of(FakeNodeService()), "GET", "/v1/status")
    assert status.status == 200
    assert set(status.json) == {field.name for field in fields(StatusView)}
    assert status.json["level"] == "degraded"
    assert status.json["node"] == NORD.hex()
    peers = await ask(app_of(FakeNodeService()), "GET", "/v1/peers")
    assert set(peers.json["peers"][0]) == {field.name for field in fields(PeerView)}
    counters = await ask(app_of(FakeNodeService()), "GET", "/v1/counters")
    assert counters.json == {
        "counters": [
            {
                "purpose": "control", "message": "Ask", "messages_in": 3, "bytes_in": 900,
                "messages_out": 2, "bytes_out": 600,
            }
        ]
    }  # fmt: skip


async def test_trails_name_members_and_are_selected_by_the_beginning_of_a_query_id() -> None:
    nord, sued = {"node": NORD.hex(), "name": "Nord"}, {"node": SUED.hex(), "name": "Süd"}
    node = FakeNodeService()
    reply = await ask(app_of(node), "GET", "/v1/trails?query=71")
    assert node.asked == [("trails", "71")]
    assert reply.json == {
        "trails": [
            {
                "query_id": "71" * 16, "origin": nord, "ball": False,
                "heard_us": 1_700_000_000_000_000,
                "passes": [
                    {"parent": None, "hops": 0, "ttl": 0, "children": [sued], "unreached": [],
                     "pruned": 0}
                ],
                "duplicates": [],
            }
        ]
    }  # fmt: skip
    everything = await ask(app_of(node), "GET", "/v1/trails")
    assert [len(trail["passes"]) for trail in everything.json["trails"]] == [1, 2]
    assert everything.json["trails"][1]["passes"][1]["parent"] == sued
    assert everything.json["trails"][1]["passes"][1]["unreached"] == [nord]
    assert everything.json["trails"][1]["duplicates"] == [nord]


async def test_find_names_members_and_writes_attributes_as_text() -> None:
    node = FakeNodeService()
    reply = await ask(
        app_of(node), "POST", "/v1/find", {"keys": ["PatientName=Yama*"], "scope": "mesh"}
    )
    assert [line["event"] for line in reply.lines] == ["progress", "progress", "found"]
    assert reply.complete
    found = reply.lines[-1]
    assert found["matches"][0]["attributes"]["PatientName"] == "Yamada^Tarou=山田^太郎"
    assert found["matches"][0]["holders"][1]["name"] == "Süd"
    assert found["report"]["members"][1]["name"] == "Süd"
    assert found["report"]["members"][1]["status"] == "unreachable"
    assert found["complete"] is False
    query = Query(Level.STUDY, ((0x0010_0010, ("Yama*",)),))
    assert node.asked == [("find", query, Everyone(), False, None)]


async def test_the_options_of_find_reach_the_node() -> None:
    node = FakeNodeService()
    body = {"level": "SERIES", "ball": 3, "limit": 7, "budget_s": 1.5}
    await ask(app_of(node), "POST", "/v1/find", body)
    await ask(app_of(node), "POST", "/v1/find", {"scope": "local"})
    assert node.asked == [
        ("find", Query(Level.SERIES, limit=7), Ball(3), False, 1_500_000),
        ("find", Query(Level.STUDY), None, True, None),
    ]


@pytest.mark.parametrize(
    ("path", "body", "word"),
    [
        ("/v1/find", {"ball": 17}, "17"),
        ("/v1/find", {"ball": 0}, "0"),
        ("/v1/find", {"ball": 2, "scope": "mesh"}, "Both"),
        ("/v1/find", {"limit": 0}, "0 rows"),
        ("/v1/find", {"budget_s": 31}, "31"),
        ("/v1/find", {"keys": ["PatientNam=x"]}, "PatientNam"),
        ("/v1/find", {"level": "FRAME"}, "FRAME"),
        ("/v1/find", {"colour": 1}, "colour"),
        ("/v1/find", [], "object"),
        ("/v1/fetch", {}, "study_uid"),
        ("/v1/fetch", {"study_uid": STUDY, "to": "here"}, "relative"),
        ("/v1/fetch", {"study_uid": ""}, "''"),
        ("/v1/fetch", {"study_uid": "Meier Anna"}, "Study Instance UID"),
        ("/v1/import", {"paths": ["here"]}, "relative"),
        ("/v1/invite", {"role": "emperor"}, "emperor"),
        ("/v1/stop", {"hard": True}, "hard"),
    ],
)
async def test_a_wrong_body_is_refused_and_the_error_names_the_value(
    path: str, body: object, word: str
) -> None:
    node = FakeNodeService()
    reply = await ask(app_of(node), "POST", path, body)
    assert reply.status == 400
    assert word in reply.json["what"]
    assert reply.json["mend"]
    assert node.asked == []


@pytest.mark.parametrize(
    ("fault", "status"),
    [
        (LocalFault("a", "b"), 400),
        (PeerFault("a", "b"), 502),
        (Damaged("a", "b"), 500),
        (Unavailable("a", "b"), 503),
        (ExceptionGroup("", [ExceptionGroup("", [Unavailable("a", "b")])]), 503),
    ],
)
async def test_the_status_of_an_error_says_who_must_act(fault: Exception, status: int) -> None:
    for method, path, body in (("GET", "/v1/status", None), ("POST", "/v1/find", {})):
        if isinstance(fault, ExceptionGroup) and method == "GET":
            continue
        reply = await ask(app_of(FakeNodeService(fault=fault)), method, path, body)
        assert (reply.status, reply.json) == (status, {"what": "a", "mend": "b"})


async def test_an_error_after_the_first_event_is_the_last_event() -> None:
    node = FakeNodeService(late_fault=Unavailable("a", "b"))
    reply = await ask(app_of(node), "POST", "/v1/find", {})
    assert reply.lines[-1] == {"event": "error", "what": "a", "mend": "b"}
    assert reply.complete


async def test_an_unexpected_error_is_logged_and_ends_only_its_request() -> None:
    app = app_of(FakeNodeService(fault=ZeroDivisionError("x")))
    with capture_logs() as logs:
        for method, path in (("GET", "/v1/status"), ("POST", "/v1/find")):
            reply = await ask(app, method, path)
            assert reply.status == 500
            assert "an error in meshpacs" in reply.json["what"]
    assert [entry["event"] for entry in logs] == ["request_failed"] * 2


async def test_an_unexpected_error_cuts_off_the_stream() -> None:
    node = FakeNodeService()
    node.late_fault = ZeroDivisionError("x")
    with capture_logs():
        reply = await ask(app_of(node), "POST", "/v1/find", {})
    assert reply.status == 200
    assert not reply.complete


async def test_the_work_stops_when_the_client_disconnects() -> None:
    hang = trio.Event()
    node = FakeNodeService(hang=hang)
    reply = await ask(app_of(node), "POST", "/v1/import", {"paths": [IMAGES]}, disconnect_at=hang)
    assert node.left.is_set()
    assert not reply.complete


async def test_import_sends_an_event_for_each_file_and_a_summary() -> None:
    reply = await ask(app_of(FakeNodeService()), "POST", "/v1/import", {"paths": [IMAGES]})
    assert [line["event"] for line in reply.lines] == ["file", "file", "imported"]
    assert reply.lines[1]["reason"] == "It is truncated."
    assert reply.lines[2]["refused"] == 1


async def test_fetch_names_the_members_that_sent_instances() -> None:
    node = FakeNodeService()
    reply = await ask(app_of(node), "POST", "/v1/fetch", {"study_uid": STUDY, "to": IMAGES})
    assert reply.lines[-1]["from_members"][0]["name"] == "Süd"
    assert "names" not in reply.lines[-1]
    assert node.asked == [("fetch", STUDY, Path(IMAGES))]


async def test_the_other_routes_reach_the_node() -> None:
    node = FakeNodeService()
    app = app_of(node)
    made = await ask(app, "POST", "/v1/invite", {"role": "relay", "expires_s": 60, "local": True})
    assert made.json["text"] == "meshpacs:abc"
    gone = await ask(app, "POST", "/v1/revoke", {"who": "Süd"})
    assert gone.json["name"] == "Süd"
    listed = await ask(app, "GET", "/v1/conflicts")
    assert listed.json["conflicts"][0]["origin"] == "import"
    shared = await ask(app, "GET", "/v1/destinations")
    assert shared.json["shared"] == [{"title": "FARAWAY", "node": SUED.hex(), "name": "Süd"}]
    checked = await ask(app, "POST", "/v1/destinations/check", {"title": "FARAWAY"})
    assert checked.json["name"] == "Süd"
    config = await ask(app, "POST", "/v1/config/reload")
    assert config.json["refused"] == "It is wrong."
    stop = await ask(app, "POST", "/v1/stop")
    assert stop.json == {"stopping": True}
    assert [entry[0] for entry in node.asked] == [  # type: ignore[index]
        "invite", "audit_invite", "revoke", "conflicts", "studies", "shared", "check", "reload",
        "stop",
    ]  # fmt: skip
    assert node.asked[0] == ("invite", Role.RELAY, 60, True)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"authorization": ""}, 401),
        ({"authorization": "Bearer wrong"}, 401),
        ({"authorization": f"Bearer {TOKEN}x"}, 401),
        ({"authorization": "Bearer ÿ"}, 401),
        ({"host": ""}, 421),
        ({"host": "evil.example"}, 421),
        ({"host": "evil.example:7118"}, 421),
        ({"host": "127.0.0.1.evil.example"}, 421),
        ({"origin": "http://127.0.0.1:7118"}, 421),
        ({"content-length": str(MAX_ADMIN_BODY_BYTES + 1)}, 413),
        ({"content-length": "many"}, 413),
    ],
)
async def test_requests_from_outsiders_or_web_pages_and_too_large_ones_are_refused(
    headers: dict[str, str], status: int
) -> None:
    node = FakeNodeService()
    reply = await ask(app_of(node), "GET", "/v1/status", headers=headers)
    assert reply.status == status
    assert reply.json["what"]
    assert reply.json["mend"]
    assert node.asked == []


@pytest.mark.parametrize("host", ["localhost:1", "[::1]:7118", "192.0.2.1", "Node.Example:7118"])
async def test_addresses_and_the_configured_host_name_are_accepted(host: str) -> None:
    reply = await ask(
        app_of(FakeNodeService(), "node.example"), "GET", "/v1/status", headers={"host": host}
    )
    assert reply.status == 200


async def test_a_body_larger_than_its_declared_size_is_refused() -> None:
    reply = await ask(
        app_of(FakeNodeService()), "POST", "/v1/find", raw=b" " * (MAX_ADMIN_BODY_BYTES + 1)
    )
    assert reply.status == 400
    assert str(MAX_ADMIN_BODY_BYTES) in reply.json["what"]


async def test_a_body_that_does_not_arrive_is_given_up(autojump_clock: MockClock) -> None:
    app = app_of(FakeNodeService())
    received = []

    async def receive() -> dict[str, object]:
        await trio.sleep_forever()
        raise AssertionError

    async def send(message: object) -> None:
        await trio.lowlevel.checkpoint()
        received.append(message)

    scope = {
        "type": "http", "method": "POST", "path": "/v1/find", "query_string": b"",
        "headers": [(b"host", b"[::1]"), (b"authorization", f"Bearer {TOKEN}".encode())],
        "root_path": "",
    }  # fmt: skip
    await app(scope, receive, send)
    assert received[0]["status"] == 400  # type: ignore[index]


async def test_a_client_that_disconnects_while_sending_its_body_changes_nothing() -> None:
    gone = trio.Event()
    gone.set()

    async def receive() -> dict[str, object]:
        await trio.lowlevel.checkpoint()
        return {"type": "http.disconnect"}

    received = []

    async def send(message: object) -> None:
        await trio.lowlevel.checkpoint()
        received.append(message)

    scope = {
        "type": "http", "method": "POST", "path": "/v1/stop", "query_string": b"",
        "headers": [(b"host", b"[::1]"), (b"authorization", f"Bearer {TOKEN}".encode())],
        "root_path": "",
    }  # fmt: skip
    node = FakeNodeService()
    await app_of(node)(scope, receive, send)
    assert node.asked == []


async def test_an_unknown_route_is_answered_with_an_error_document() -> None:
    for method, path, status in (("GET", "/", 404), ("POST", "/v1/status", 405)):
        reply = await ask(app_of(FakeNodeService()), method, path)
        assert reply.status == status
        assert set(reply.json) == {"what", "mend"}


async def test_only_http_requests_and_the_lifespan_are_passed_on() -> None:
    app = app_of(FakeNodeService())

    async def receive() -> dict[str, object]:
        await trio.lowlevel.checkpoint()
        return {"type": said.pop(0)}

    received = []

    async def send(message: dict[str, object]) -> None:
        await trio.lowlevel.checkpoint()
        received.append(message["type"])

    said: list[object] = ["lifespan.startup", "lifespan.shutdown"]
    await app({"type": "websocket"}, receive, send)  # type: ignore[arg-type]
    assert received == []
    await app({"type": "lifespan", "state": {}}, receive, send)  # type: ignore[arg-type]
    assert received == ["lifespan.startup.complete", "lifespan.shutdown.complete"]


async def test_delete_changes_nothing_unless_confirmed() -> None:
    node = FakeNodeService()
    app = app_of(node)
    preview = await ask(app, "POST", "/v1/delete", {"study_uid": "1.2"})
    assert (preview.status, preview.json["deleted"]) == (200, False)
    done = await ask(app, "POST", "/v1/delete", {"study_uid": "1.2", "confirmed": True})
    assert done.json["deleted"]
    assert done.json["copies"] == [{"node": SUED.hex(), "name": "Süd", "instances": 2}]
    assert done.json["unheard"] == [{"node": NORD.hex(), "name": "Nord"}]
    assert "names" not in done.json
    assert node.asked == [("delete", "1.2", False, False), ("delete", "1.2", False, True)]


async def test_commit_asks_about_the_given_references_and_the_study_here(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[object] = []

    async def fake_ask(_: object, *words: object, wait_s: float) -> object:
        await trio.lowlevel.checkpoint()
        asked.append((*words, wait_s))
        return "2.25.1", CommitmentReport("2.25.1", (ONE,), ((TWO, 0x0112),))

    monkeypatch.setattr(admin_node_routes, "request_commitment", fake_ask)
    node = FakeNodeService()
    node.commitment_check.results[ONE] = CommitmentResult.COMMITTED
    body = {"title": "FAR", "host": "h", "port": 104, "calling": "NEAR", "wait_s": 3}
    more = {"study_uid": "1.2", "references": [["1.2", "1.2.2"], ["1.2", "1.2.1"]]}
    reply = await ask(app_of(node), "POST", "/v1/dicom/commit", {**body, **more})
    assert reply.json == {
        "title": "FAR",
        "transaction_uid": "2.25.1",
        "reported": True,
        "committed": 1,
        "failed": [{"sop_uid": "1.2.2", "reason": "0112"}],
    }
    assert asked == [(AeEndpoint("h", 104, "FAR", "NEAR"), (TWO, ONE), 3.0)]
    # The last one: over TLS, by a node that has no key.
    for wrong in ({}, {**more, "wait_s": 0}, {**more, "wait_s": 10**6}, {**more, "tls": True}):
        reply = await ask(app_of(node), "POST", "/v1/dicom/commit", {**body, **wrong})
        assert reply.status == 400
