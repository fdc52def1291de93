"""The history counts only what the node has seen, and survives a restart."""

import pytest
import trio

from meshpacs.cli.mesh_watch import report
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.node.core import recent_events
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health import history as module
from meshpacs.operation.health.history import DAYS, EVENTS_PER_NAME, OUTAGE_MINUTES
from meshpacs.operation.health.history_views import DayView
from meshpacs.operation.health.views import PeerState, Verdict
from tests.node.whole_nodes import local_mesh


@pytest.fixture(autouse=True)
def _own_events(monkeypatch):
    """Events come from the log of this test alone."""

    class Log:
        def info(self, event, **fields):
            recent_events.keep_recent(None, "info", {"event": event, **fields})

    recent_events._events.clear()
    monkeypatch.setattr(module, "log", Log())


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await mesh.member("Sued", node)
        (node.peer,) = await node.service.status.peers()
        recent_events._events.clear()
        yield node


def _off(peer, *, expected=True):
    return replace(
        peer,
        state=PeerState.UNREACHABLE,
        expected=expected,
        verdict=Verdict.SILENT if expected else Verdict.CLOSED,
    )


async def test_only_usual_hours_count_against_a_clinic(nord):
    history, peer = nord.service.history, nord.peer
    unknown = replace(peer, verdict=Verdict.UNKNOWN)
    for seen in (peer, peer, peer, _off(peer), _off(peer, expected=False), unknown):
        history.note_minute([seen])
    own, sued = (await history.view()).members
    assert (len(sued.days), sued.days[-1], sued.availability) == (DAYS, DayView(3, 1, 1), 0.75)
    assert own.days[-1] == DayView(6)


async def test_a_node_that_is_cut_off_blames_nobody(nord):
    history = nord.service.history
    history.note_minute([_off(nord.peer), _off(replace(nord.peer, node=bytes(32)))])
    assert (await history.view()).members[1].availability is None


async def test_an_outage_is_one_event_and_its_end_another(nord):
    history, peer = nord.service.history, nord.peer
    for seen in [_off(peer), peer] + [_off(peer)] * 2 * OUTAGE_MINUTES + [peer, peer]:
        history.note_minute([seen])
    view = await history.view()
    assert [(e.name, e.fields) for e in view.events] == [
        ("member_back", {"peer": "Sued"}),
        ("member_missed", {"peer": "Sued"}),
    ]
    words = report(to_json(view) | {"peers": [to_json(peer)]}, 80).plain
    assert "Sued was online in 21 % of its usual hours, and off for 0 h 11 min" in words
    assert "Sued is reachable again." in words


async def test_frequent_events_displace_no_rare_one_and_name_their_user_but_no_study(nord):
    module.log.info("study_erased")
    module.log.info("fetch_done", instances=7)  # for a copy
    act_for(ActingUser("eva"))
    for _ in range(2 * EVENTS_PER_NAME):
        module.log.info("fetch_done", study="1.2.3", instances=1)
    module.log.info("fetch_done", instances=7, fetched=0)
    *fetched, erased = (await nord.service.history.view()).events
    assert erased.name == "study_erased"
    assert [(e.user, e.fields) for e in fetched] == [("eva", {"instances": 1})] * EVENTS_PER_NAME


async def _run_briefly(history, work):
    async with trio.open_nursery() as nursery:
        await history.load()
        await nursery.start(history.worker.run)
        work()
        nursery.cancel_scope.cancel()


async def test_the_history_survives_a_restart_and_a_damaged_file_stops_nothing(nord, monkeypatch):
    monkeypatch.setattr(module, "STOP_S", 60)
    monkeypatch.setattr(module, "POLL_S", 60)
    nord.home.history.write_text("{")
    history = nord.service.history

    def work():
        history.note_minute([nord.peer])
        module.log.info("study_erased")

    await _run_briefly(history, work)
    await nord.stop()
    history = (await nord.start()).history
    recent_events._events.clear()
    await _run_briefly(history, lambda: None)
    view = await history.view()
    assert view.members[1].days[-1] == DayView(online=1)
    assert "study_erased" in [event.name for event in view.events]


async def test_a_restart_in_the_same_process_repeats_no_event(nord, monkeypatch):
    monkeypatch.setattr(module, "STOP_S", 60)
    await _run_briefly(nord.service.history, lambda: module.log.info("study_erased"))
    await nord.stop()
    history = (await nord.start()).history
    module.log.info("archive_repaired")
    await _run_briefly(history, lambda: None)
    names = [event.name for event in (await history.view()).events]
    assert (names.count("study_erased"), names.count("archive_repaired")) == (1, 1)


async def test_a_transfer_rate_is_that_between_two_readings(nord, monkeypatch):
    history, times = nord.service.history, iter((100.0, 110.0, 111.0))
    monkeypatch.setattr(module, "trio", type("Trio", (), {"current_time": lambda: next(times)}))
    more = replace(nord.peer, bytes_in=nord.peer.bytes_in + 50_000)
    assert history._rates([nord.peer]) == {}
    assert history._rates([more]) == history._rates([more]) == {more.node: (5_000, 0)}


@pytest.mark.parametrize("condition", [Condition.SILENT, Condition.STOPPED])
async def test_a_short_absence_is_an_event_only_without_a_stop_in_order(
    nord, monkeypatch, condition
):
    monkeypatch.setattr("meshpacs.operation.health.member_conditions.log", module.log)
    await nord.service.status.peers()
    with monkeypatch.context() as absent:
        absent.setattr(
            type(nord.service.monitor.conditions), "_condition", lambda *_: (condition, None)
        )
        await nord.service.history.view()
    events = [each.name for each in (await nord.service.history.view()).events]
    assert events == (["member_back", "member_silent"] if condition is Condition.SILENT else [])


async def test_a_members_return_is_not_attributed_to_the_user_who_looks(nord):
    act_for(ActingUser("eva"))
    for seen in [_off(nord.peer)] * OUTAGE_MINUTES + [nord.peer]:
        nord.service.history.note_minute([seen])
    assert [event.user for event in (await nord.service.history.view()).events] == ["", ""]
