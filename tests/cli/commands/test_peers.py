"""`peers` and `health` can be read at a glance: a line for each clinic, and the problems first."""

from datetime import datetime

import pytest

from meshpacs.admin_client.wording import coming_day
from meshpacs.cli.commands import peers
from meshpacs.cli.commands.status import status_lines
from meshpacs.cli.output import notice_lines, print_lines
from meshpacs.common.ids import SECOND
from meshpacs.common.members import Member
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.mesh.transport.link import Connection
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health.verdicts import DIRECT_REMEDY, Observation, judge
from meshpacs.operation.health.views import PeerState
from meshpacs.web.page.mesh.clinics import other_clinic
from meshpacs.web.page.texts import languages, texts_in
from tests.node.sample_views import NORD, PEER, STATUS

ID = PEER.node.hex()[:8]
FAR_S = 4_102_488_000
"""Noon of 2100-01-01."""


def clinic(name, connection=Connection.PUNCHED, condition=Condition.FINE, away_until_s=0):
    """A clinic behind a router."""
    member = Member(PEER.node, name, PEER.role, relays=(NORD,), away_until_s=away_until_s)
    seen = Observation(condition, is_overdue=True)
    verdict, finding = judge(member, seen, 0, relays=("Relay",), connection=connection)
    is_off = condition is Condition.SILENT
    return replace(
        PEER,
        name=name,
        verdict=verdict,
        finding=finding,
        state=PeerState.UNREACHABLE if is_off else PeerState.LINKED,
        connection=None if is_off else connection,
        away_until_us=away_until_s * SECOND,
        last_error="",
        messages_dropped=0,
    )


@pytest.fixture
def printed(capsys, monkeypatch):
    """A function that returns the lines of an output at 80 columns, with single spaces."""
    monkeypatch.setattr("meshpacs.cli.output.PIPED_COLUMNS", 80)

    def lines_of(output):
        print_lines(*output)
        return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]

    return lines_of


def listing(*clinics, troubles=()):
    return peers.peer_lines(list(map(to_json, clinics)), list(map(to_json, troubles)))


def test_a_healthy_clinic_has_one_line_and_reads_online(printed):
    lines = printed(listing(clinic("East"), clinic("West", Connection.DIRECT)))
    assert lines[2:] == [
        f"East {ID} online linked, through both routers",
        f"West {ID} online linked, direct",
    ]


def test_problems_come_before_healthy_clinics_and_notices(printed):
    clinics = (
        clinic("East", Connection.RELAYED),
        clinic("South", condition=Condition.SILENT),
        clinic("Lake", Connection.RELAYED),
        clinic("West", condition=Condition.DISK_FULL),
    )
    lines = printed(listing(*clinics, troubles=[Problem(Health.DEGRADED, "A split.")]))
    assert [line.split()[0] for line in lines[2:6]] == ["South", "West", "East", "Lake"]
    assert lines[7].startswith("South cannot be reached")
    assert lines[9].startswith("The disk of West")
    assert lines[11:] == [
        "A split.",
        "",
        "Notices",
        "East is behind a relay: it is reached through Relay.",
        "Lake is behind a relay: it is reached through Relay.",
        DIRECT_REMEDY,
    ]


def test_a_long_name_shortens_the_connection_to_stay_on_one_line(printed):
    name = "Radiologische Gemeinschaftspraxis Nordstadt"
    assert printed(listing(clinic(name)))[2:] == [f"{name} {ID} online linked, punched"]


def test_the_longest_name_is_wrapped_and_not_cut_off(printed):
    name = "Radiologische Gemeinschaftspraxis am Marktplatz in Bad Neustadt"
    first, rest = printed(listing(clinic(name)))[2:]
    assert f"{first.removesuffix(f' {ID} online linked, punched')} {rest}" == name


def test_the_line_of_an_absent_clinic_has_the_day_of_its_return(printed):
    away = clinic("South", condition=Condition.SILENT, away_until_s=FAR_S)
    assert printed(listing(away))[2:] == [f"South {ID} announced away back 2100-01-01"]


def test_a_weekday_is_written_only_where_it_is_unambiguous():
    now = datetime(2027, 1, 4, 20).astimezone()
    times = (int(datetime(2027, 1, day, 7).astimezone().timestamp()) for day in (5, 10, 11))
    days = [coming_day(time_s * SECOND, now=now) for time_s in times]
    assert days == ["Tue 07:00", "Sun 07:00", "2027-01-11"]
    assert coming_day(2**63).startswith("2242-")


def test_health_omits_a_finding_that_needs_no_action(printed):
    assert printed(notice_lines([to_json(clinic("East").finding)])) == []


def test_a_notice_without_a_remedy_does_not_seem_to_share_one(printed):
    notices = Problem(Health.FINE, "A fact."), Problem(Health.FINE, "It is old.", "Update it.")
    assert printed(notice_lines(map(to_json, notices)))[2:] == [
        "It is old.", "Update it.", "A fact.",
    ]  # fmt: skip


def test_status_has_one_list_of_online_clinics(printed):
    members = [
        {"name": "East", "verdict": "relayed", "finding": {}},
        {"name": "West", "verdict": "online", "finding": {}},
    ]
    assert "online: East, West" in printed(status_lines(to_json(STATUS) | {"members": members}))


@pytest.mark.parametrize("language", languages())
def test_the_page_calls_a_clinic_behind_a_router_online(language):
    texts = texts_in(language)
    shown = other_clinic(texts, clinic("East"), None, None)
    assert (shown.state_words(texts), shown.note) == ("online", "")
    assert (texts("mesh.connection"), texts("mesh.connection_punched")) in shown.facts
