"""Each command's request to the node, its text, its JSON document and its exit code."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from click import UsageError
from click.testing import _NamedTextIOWrapper

from meshpacs.cli.commands import conflicts, copies, peers, status
from meshpacs.cli.output import print_lines
from meshpacs.common.disk import lock_file
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import QueryId
from meshpacs.common.members import Member, Role
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.node.core.home import select
from meshpacs.node.core.view_json import to_json
from meshpacs.node.erasure.views import ExpiredList, ExpiredView
from meshpacs.node.membership.views import InviteView
from meshpacs.node.study_state.views import ReceiptState
from meshpacs.operation.health.verdicts import Observation, judge
from meshpacs.operation.health.views import PeerState, Verdict
from meshpacs.operation.repair.own_studies import OwnStudiesView, UnlistedImages
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import CompletenessReport, MemberAnswer, Snippet, Status
from tests.cli.served_node import Served, create_home, run, served
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import (
    COPIES,
    DONE,
    ERASURE,
    FOUND,
    HEALTH,
    NAMES,
    NORD,
    PEER,
    POPULAR,
    RECORD,
    STATUS,
    STUDY,
    SUED,
    VERSIONS,
)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Served]:
    with served(tmp_path / "home", FakeNodeService()) as running:
        yield running


def complete_result(record: dict[int, object] | None = None) -> QueryResult:
    """All members have answered, and one has this record."""
    answers = (
        MemberAnswer(NORD, Status.ANSWERED, rows=1),
        MemberAnswer(SUED, Status.ANSWERED, rows=1, hops=2, took_us=5000),
    )
    report = CompletenessReport(QueryId(b"q" * 16), answers, took_us=5000)
    matches = () if record is None else (Match(record, (NORD,)),)  # type: ignore[arg-type]
    return QueryResult(matches, report, truncated=False, unresolved=0, names=NAMES)


def test_find_shows_matches_and_which_clinics_answered(node: Served) -> None:
    result = node.run("find", "PatientName=Yama*")
    assert result.return_value == 1
    for words in (
        "Yamada, Tarou",
        "12345678",
        "2024-01-31",
        "CT, SR",
        STUDY,
        "Nord",
        "30 instances",
    ):
        assert words in result.stdout
    assert "1 of 2 clinics answered in 12 ms" in result.stdout
    assert "Süd has not been heard from since 2023-11-14" in result.stdout
    assert "This answer is not complete." in result.stdout


def test_an_empty_answer_says_whether_all_clinics_have_answered(node: Served) -> None:
    node.mesh.found = complete_result()
    result = node.run("find", "PatientID=1")
    assert result.return_value == 0
    assert "2 of 2 clinics answered in 5.0 ms, over at most 2 hops." in result.stdout
    assert "No such study was found at the clinics that were asked." in result.stdout

    node.mesh.found = replace(FOUND, matches=())
    result = node.run("find", "PatientID=1")
    assert result.return_value == 1
    assert "No such study was found, but this answer is not complete." in result.stdout


def test_a_name_that_is_not_found_is_answered_with_a_wider_search(node: Served) -> None:
    node.mesh.found = complete_result()
    for name in ("Meier", "Meier, Anna", "Meier^Anna"):
        assert "Try 'PatientName=Meier*'." in node.run("find", f"PatientName={name}").stdout
    for keys in (["PatientName=Meier*"], ["PatientName"], ["PatientID=1"], []):
        assert "Try" not in node.run("find", *keys).stdout


def test_a_local_search_says_that_no_other_clinic_was_asked(node: Served) -> None:
    node.mesh.found = QueryResult((), None, truncated=False, unresolved=0)
    result = node.run("find", "--scope", "local")
    assert result.return_value == 0
    assert "Only this clinic's archive was searched." in result.stdout
    assert "the other clinics were not asked" in result.stdout
    node.mesh.found = QueryResult((Match(RECORD, (NORD,)),), None, truncated=False, unresolved=0)
    assert "not asked" not in node.run("find", "--scope", "local").stdout


def test_find_takes_a_name_like_the_page(node: Served) -> None:
    assert STUDY in node.run("find", "tarou", "yama", "ModalitiesInStudy=CT").stdout
    assert STUDY not in node.run("find", "Doe").stdout


def test_find_with_a_text_shows_snippets_and_who_has_not_indexed_all(node: Served) -> None:
    found, snippet = complete_result(), Snippet("TextValue", "the [b]", "lung", " is")
    members = (replace(found.report.members[0], unindexed=3), *found.report.members[1:])
    node.mesh.found = replace(
        found,
        matches=(Match(RECORD, (NORD,), snippet=snippet),),
        report=replace(found.report, members=members),
    )
    result = node.run("find", "--text", "-rib", "lung", "PatientSex=F")
    assert (node.mesh.asked[0][1].text, result.return_value) == ("-rib lung", 1)
    for words in ("TextValue: the [b]lung is", "has not indexed 3 studies for this search yet"):
        assert words in result.stdout


def test_find_has_a_json_document(node: Served) -> None:
    result = node.run("find", "--json")
    document = json.loads(result.stdout)
    assert list(document) == [
        "level",
        "complete",
        "covered",
        "shortfalls",
        "truncated",
        "unresolved",
        "matches",
        "report",
    ]
    node.mesh.found, node.mesh.pages = replace(node.mesh.found, truncated=True), 3
    all_pages = json.loads(node.run("find", "--json").output)
    assert list(all_pages) == list(document)
    assert len(all_pages["matches"]) == 3 * len(document["matches"])
    limited = json.loads(node.run("find", "--json", "--limit", "5").output)
    assert len(limited["matches"]) == len(document["matches"])
    assert document["report"]["members"][1]["status"] == "unreachable"
    assert result.return_value == 1


def test_the_options_of_find_reach_the_node(node: Served) -> None:
    node.run("find", "--level", "image", "--ball", "2", "--limit", "9", "--wait", "1.5")
    _, query, scope, local, budget_us = node.mesh.asked[0]  # type: ignore[misc]
    assert (query.level.value, query.limit, scope.ttl, local, budget_us) == (  # type: ignore[has-type]
        "IMAGE", 9, 2, False, 1_500_000,
    )  # fmt: skip


@pytest.mark.parametrize("level", ["patient", "study", "series", "image"])
def test_every_level_has_a_table(node: Served, level: str) -> None:
    unique = {"patient": "12345678", "study": STUDY, "series": "1.2.3", "image": "1.2.3.4"}
    record = {**RECORD, 0x0020_000E: ("1.2.3",), 0x0008_0018: ("1.2.3.4",)}
    differing = Match(record, (NORD,), differing=True, unresolved=True)
    node.mesh.found = replace(complete_result(), matches=(differing,), unresolved=1)
    result = node.run("find", "--level", level)
    assert unique[level] in result.stdout
    assert "(differing)" in result.stdout
    assert "counts with ≥ may be too low" in result.stdout
    if level == "study":
        assert "≥30 instances" in result.stdout


def test_text_from_files_cannot_control_the_terminal(node: Served) -> None:
    node.mesh.found = complete_result(
        {0x0010_0010: ("\x1b[2J[red]Evil[/red]",), 0x0020_000D: ("1",)}
    )
    result = node.run("find")
    assert "\x1b" not in result.stdout
    assert "[red]Evil[/red]" in result.stdout


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (Status.TRUNCATED, "Süd has more rows than it returned"),
        (Status.REFUSED, "Süd refused to answer."),
        (Status.BUSY, "Süd was too busy"),
        (Status.UNSUPPORTED, "does not support this kind of query"),
        (Status.FAILED, "could not search its own archive"),
        (Status.DUPLICATED, "The home of Süd runs twice"),
        (Status.SKEWED, "The clock of Süd is 10 min behind ours"),
        (Status.UNREACHABLE, "This node has never heard from Süd"),
        (Status.OUTSIDE, "1 clinic further away: not asked."),
    ],
)
def test_every_status_of_a_member_is_explained(node: Served, status: Status, words: str) -> None:
    answers = (
        MemberAnswer(NORD, Status.ANSWERED),
        MemberAnswer(SUED, status, skew_us=-600_000_000),
    )
    report = CompletenessReport(
        QueryId(b"q" * 16), answers, took_us=1, cancelled=True, doubtful=True
    )
    node.mesh.found = replace(FOUND, report=report)
    stdout = node.run("find").stdout
    assert words in stdout
    assert "cancelled" in stdout
    assert "some of these may be near enough" in " ".join(stdout.split())


def test_fetch_shows_how_much_came_from_whom(node: Served, tmp_path: Path) -> None:
    node.mesh.done = replace(DONE, exported_to=tmp_path, exported=3)
    result = node.run("fetch", STUDY, "--to", str(tmp_path))
    assert result.return_value == 0
    assert "3 instances here and verified: 1.0 MB in 25 ms from Süd (3)." in result.stdout
    assert f"3 files in {tmp_path}." in result.stdout
    assert node.mesh.asked == [("fetch", STUDY, tmp_path)]


def test_an_incomplete_fetch_says_what_is_missing_and_exits_1(node: Served) -> None:
    node.mesh.done = replace(
        DONE, partial=True, missing=("1.2",), missing_total=1, conflicts=2, took_us=61_000_000
    )
    result = node.run("fetch", STUDY)
    assert result.return_value == 1
    assert "1 instance could not be fetched" in result.stdout
    assert "2 instances arrived with content that differs" in result.stdout
    assert "1 min 1 s" in result.stdout


def test_fetch_names_clinics_that_did_not_answer(node: Served) -> None:
    node.mesh.done = replace(DONE, unheard=(SUED,))
    result = node.run("fetch", STUDY)
    assert result.return_value == 1
    assert "No answer from Süd." in result.stdout


def test_own_studies_are_fetched_together(node: Served) -> None:
    result = node.run("fetch", "--own")
    assert result.return_value == 0
    assert "1 study fetched that this clinic owns" in result.stdout
    assert node.mesh.asked == [("lacking",), ("fetch", STUDY, None)]
    node.mesh.done = replace(DONE, partial=True)
    result = node.run("fetch", "--own", "--json")
    assert (result.return_value, json.loads(result.stdout)["partial"]) == (1, [STUDY])
    assert isinstance(node.run("fetch").exception, UsageError)
    assert isinstance(node.run("fetch", STUDY, "--own").exception, UsageError)


def test_own_images_that_cannot_be_fetched_are_reported(node: Served) -> None:
    view = OwnStudiesView((), complete=True, unlisted=(UnlistedImages(STUDY, "Süd"),))
    node.mesh.own_studies.lacking = AsyncMock(return_value=view)
    result = node.run("fetch", "--own")
    assert (result.return_value, result.stdout) == (1, "")
    assert f"{STUDY} at Süd" in result.stderr


@pytest.mark.parametrize("silent", [(), ("Süd",)])
def test_fetching_own_studies_says_when_a_clinic_is_back(node: Served, silent) -> None:
    away = {"West": 1_800_187_200_000_000}
    view = OwnStudiesView((), complete=False, unheard=(*silent, "West"), away_until_us=away)
    node.mesh.own_studies.lacking = AsyncMock(return_value=view)
    result = node.run("fetch", "--own")
    assert "West is away until Sunday, 2027-01-17" in result.stdout
    assert (result.return_value, bool(result.stderr)) == (1, bool(silent))


def test_a_second_fetch_says_that_the_study_is_here(node: Served) -> None:
    node.mesh.done = replace(DONE, already_here=True)
    assert "are already here" in node.run("fetch", STUDY).stdout
    document = json.loads(node.run("fetch", STUDY, "--json").stdout)
    assert document["already_here"] is True
    assert "event" not in document


def test_status_shows_problems_and_what_to_do_about_them(node: Served) -> None:
    result = node.run("status")
    assert result.return_value == 1
    for words in (
        "Nord is degraded",
        "Süd cannot be reached.",
        "Look whether it is up.",
        "founder's key",
        "this host only",
        "1 patient, 2 studies, 3 series, 40 instances, 5.0 MB",
        "fine, 100 GB free, of which 268 MB are kept for the node itself; most writes are durable",
        "2 torn files were removed.",
        "A fork.",
        "its last change was not applied: It is wrong. Mend it.",
        "takes effect after a restart: mesh.listen",
        "1 h 1 min",
        "invite was used twice",
    ):
        assert words in result.stdout, words
    assert json.loads(node.run("status", "--json").stdout)["level"] == "degraded"


def test_health_shows_problems_first_and_exits_by_their_level(node: Served) -> None:
    result = node.run("health")
    assert result.return_value == 1
    assert [line.strip() for line in result.stdout.splitlines()] == [
        "Nord is degraded", "3 studies exist only here.", "Ask Süd.", "", "Notices", "Süd is away.",
    ]  # fmt: skip
    document = json.loads(node.run("health", "--json").stdout)
    assert (document["level"], document["notes"][0]["level"]) == ("degraded", "fine")


def test_peers_shows_the_last_error_and_what_to_do_about_it(node: Served) -> None:
    result = node.run("peers", "--details")
    assert result.return_value == 1
    for words in (
        "unreachable", "192.0.2.7:7117", "1.5 kB", "-1.2 s", "connection refused", "Is it up?",
        "2 messages dropped",
    ):  # fmt: skip
        assert words in result.stdout, words
    assert json.loads(node.run("peers", "--json").stdout)["peers"][0]["name"] == "Süd"


def test_trails_shows_where_a_query_came_from_and_went(node: Served) -> None:
    lines = node.run("trails").stdout.splitlines()
    own, first, second = (line.split() for line in lines if "Süd" in line)
    assert (own[0], own[1], own[-3:]) == ("71717171", "Nord", ["here", "0", "Süd"])
    assert (first[0], first[1], first[-4:]) == ("72727272", "Süd", ["Süd", "2", "nobody", "Nord"])
    assert second == ["Süd", "1", "Süd", "(4", "pruned)", "Nord"]
    picked = json.loads(node.run("trails", "72", "--json").stdout)["trails"]
    assert [trail["query_id"] for trail in picked] == ["72" * 16]
    assert "No such query" in node.run("trails", "x&y").stdout
    assert node.mesh.asked[-1] == ("trails", "x&y")


def test_conflicts_shows_both_versions_and_exits_1(node: Served) -> None:
    result = node.run("conflicts")
    assert result.return_value == 1
    for words in (
        f"Study {STUDY}",
        "1 image received again",
        "Mutser^Eva",
        f"{STUDY} --home ",
        " --use newer",
    ):
        assert words in result.stdout, words
    assert json.loads(node.run("conflicts", "--json").stdout)["conflicts"]


def test_conflicts_are_settled_by_one_command(node: Served) -> None:
    assert "newer" in node.run("conflicts", STUDY, "--use", "newer").stdout
    assert "2 versions removed" in node.run("conflicts", STUDY, "--remove").stdout
    assert node.mesh.asked == [("use", STUDY, True, ()), ("remove", STUDY)]
    assert "Give a study" in str(node.run("conflicts", STUDY).exception)


@pytest.mark.parametrize(
    ("study", "words"),
    [
        ({"same_image": False}, "The pixel data differs"),
        ({"unordered": True}, "it is unknown which version came first"),
        ({"undecided": 0, "corrected": True}, "PatientName Mutser^Eva (was Muster^Eva)"),
        ({"undecided": 0, "corrected": True, "kept": 1}, "The metadata was corrected."),
        ({"undecided": 0, "kept": 2}, "--remove   removes the inactive versions"),
    ],
)
def test_conflicts_says_what_has_come(
    study: dict[str, object], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    print_lines(*conflicts.conflict_lines([to_json(VERSIONS) | study]))
    assert words in capsys.readouterr().out


def test_standard_output_of_invite_is_the_invite_alone(node: Served) -> None:
    result = node.run("invite", "--role", "relay", "--expires", "2d", "--local")
    assert result.stdout == "meshpacs:abc\n"
    assert "Invites one relay to Küste" in result.stderr
    assert "--mesh-listen" not in result.stderr, "the other node needs a port of its own"
    assert "--mesh-listen 0.0.0.0:7117" in node.run("invite").stderr
    assert node.mesh.asked[0][2:] == (172_800, True)  # type: ignore[index]
    assert json.loads(node.run("invite", "--json").stdout)["text"] == "meshpacs:abc"


def test_invite_says_that_it_leads_to_a_private_address(node: Served, monkeypatch) -> None:
    invitation = InviteView("meshpacs:abc", "Küste", Role.MEMBER, 0, ("192.168.1.5:7117",))
    monkeypatch.setattr(node.mesh.membership, "invite", lambda *_, **__: invitation)
    assert (
        "192.168.1.5, which can be reached only from your local network"
        in node.run("invite").stderr
    )
    assert "reaches" not in node.run("invite", "--local").stderr


@pytest.mark.parametrize("duration", ["0h", "72", "1w", "h", "-1d"])
def test_a_wrong_duration_is_refused(node: Served, duration: str) -> None:
    assert "is not a duration" in str(node.run("invite", "--expires", duration).exception)
    assert node.mesh.asked == []


def test_revoke_asks_for_confirmation(node: Served) -> None:
    assert node.run("revoke", "Süd", answer="n\n").exception is not None
    assert node.mesh.asked[-1] == ("retire", "Süd", False)  # which changes nothing
    assert "Süd (0b0b0b0b) is no longer a member." in node.run("revoke", "Süd", "--yes").stdout
    assert json.loads(node.run("revoke", "Süd", "--yes", "--json").stdout)["name"] == "Süd"


def test_copies_shows_what_each_clinic_keeps(node: Served) -> None:
    shown = " ".join(node.run("copies").stdout.split())
    for words in (
        "2 clinics should hold each study, and up to 4 if many use it.",
        "Its cache has 0 studies: 0 B, without a limit (copies.cache_gib).",
        "3 exist only once.",
        "5 lack copies: 10.0 MB, ready in 1 min 0 s.",
        "It keeps 40 studies of other clinics: 80.0 MB of 1.0 GB.",
        "Süd online 197 40 1.5 GB",
    ):
        assert words in shown
    assert json.loads(node.run("copies", "--json").stdout) == to_json(COPIES)


def test_copies_lists_the_most_used_studies_and_whose_are_missing(node: Served) -> None:
    shown = " ".join(node.run("copies", "--popular").stdout.split())
    for words in ("1.2.3.1 Nord 3.0 3 1 used by 3 clinics", "No answer from West", "of Ost are"):
        assert words in shown
    assert json.loads(node.run("copies", "--popular", "--json").stdout) == to_json(POPULAR)
    assert "either" in str(node.run("copies", "--popular", STUDY).exception)


def test_copies_that_take_weeks_can_travel_on_a_disk(capsys: pytest.CaptureFixture[str]) -> None:
    print_lines(*copies.overview_lines(to_json(replace(COPIES, ready_s=149 * 86_400))))
    assert "`meshpacs copies export` brings them on a portable disk." in capsys.readouterr().out


def test_copies_names_the_direction_that_the_delay_limits_and_its_speed() -> None:
    view = to_json(COPIES)
    usual = [line for line in copies.overview_lines(view) if isinstance(line, str)]
    view["delay_limit"]["download_bytes_s"] = 237_000
    lines = [line for line in copies.overview_lines(view) if isinstance(line, str)]
    (added,) = {*lines} - {*usual}
    assert "delay limits the download of copies and prefetches to 1.9 Mbit/s" in added


def test_copies_of_one_study_are_shown_with_what_is_planned(node: Served) -> None:
    shown = node.run("copies", STUDY).stdout
    assert node.mesh.asked == [("of", STUDY, None)]
    for words in ("Nord", "origin", "Süd", "outdated", "1 more copy is needed"):
        assert words in shown


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"takes_part": False}, "replication is off"),
        ({"gone": True}, "gone: its copies do not count"),
        ({"away_until_us": 1_799_323_200_000_000}, "away until Thursday, 2027-01-07"),
        ({"absent_hours": 1}, "absent for 1 hour"),
    ],
)
def test_copies_says_what_is_wrong_with_a_clinic(
    changes: dict[str, object], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    view = to_json(COPIES)
    view["members"][0] |= changes
    print_lines(*copies.overview_lines(view))
    assert words in capsys.readouterr().out


def test_copies_says_if_there_are_none(capsys: pytest.CaptureFixture[str]) -> None:
    print_lines(*copies.overview_lines(to_json(replace(COPIES, members=()))))
    print_lines(*copies.overview_lines(to_json(replace(COPIES, on=False))))
    shown = capsys.readouterr().out
    assert "There is no other clinic yet." in shown
    assert "neither gives nor takes copies" in shown


def test_away_announces_the_local_day_on_which_the_node_is_back(node: Served) -> None:
    shown = node.run("away", "--until", "2027-01-07").stdout
    assert "away until Thursday, 2027-01-07" in shown
    assert "1 clinic received the announcement" in shown
    (_, until_us) = node.mesh.asked[0]  # type: ignore[misc]
    back = datetime.fromtimestamp(until_us / 1e6, UTC).astimezone()  # type: ignore[has-type]
    assert (back.day, back.hour, back.minute) == (7, 0, 0)
    assert "is not away" in node.run("away", "--off").stdout
    assert json.loads(node.run("away", "--off", "--json").stdout) == {"until_us": 0, "told": 1}
    for words in ([], ["--off", "--until", "2027-01-07"], ["--until", "7/1/2027"]):
        assert isinstance(node.run("away", *words).exception, UsageError)
    assert len(node.mesh.asked) == 3


def test_config_check_shows_no_password(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    file.write_text(
        'name = "North"\n[notify]\nsmtp = "smtps://eva:moon@mail.example.org:465"\n'
        '[sharing]\nturn_secret = "moon"\n'
    )
    result = run("config", "check", str(file), "--home", str(tmp_path))
    assert "smtps://eva:***@mail.example.org:465" in result.stdout
    assert "moon" not in result.stdout


def test_config_check_needs_no_running_node(tmp_path: Path) -> None:
    home = create_home(tmp_path)
    result = run("config", "check", "--home", str(tmp_path))
    lines = dict(line.split(maxsplit=1) for line in result.stdout.splitlines())
    assert lines["http.listen"] == "127.0.0.1:7118"
    assert lines["mesh.advertise"] == "(as mesh.listen)"
    assert lines["dicom.private_classes"] == "(none)"
    assert "config.toml has no errors." in result.stdout
    document = json.loads(run("--home", str(tmp_path), "config", "check", "--json").stdout)
    assert document["values"]["name"] == "Nord"
    home.config.write_text("nam = 1")
    fault = run("--home", str(tmp_path), "config", "check").exception
    assert isinstance(fault, LocalFault)
    assert "Did you mean name?" in fault.mend


def test_down_waits_until_the_node_has_stopped(node: Served) -> None:
    node.home.running_file.write_text(
        json.dumps({**(node.home.running() or {}), "pid": 1}), encoding="utf-8"
    )

    def stop() -> None:
        node.home.running_file.unlink()

    node.mesh.stop = stop  # type: ignore[method-assign]
    result = node.run("down", "--json")
    assert json.loads(result.stdout) == {"stopped": True, "pid": 1, "uncopied": 2}
    assert "No node is running" in node.run("down").stdout


def test_down_reports_a_node_that_does_not_stop(
    node: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.cli.commands.up_down.STOP_S", -1.0)
    with node.home.lock_path.open("a+b") as file:
        lock_file(file.fileno())
        fault = node.run("down").exception
    assert isinstance(fault, Unavailable)
    assert "has not stopped within" in fault.what


def test_down_reports_a_node_that_has_died_while_stopping(node: Served) -> None:
    node.home.lock_path.touch()  # like `running.json`, it is left behind
    fault = node.run("down").exception
    assert isinstance(fault, Unavailable)
    assert "has ended without a clean stop" in fault.what


def test_commands_say_that_no_node_exists_or_is_running(
    tmp_path: Path,
) -> None:
    fault = run("--home", str(tmp_path), "status").exception
    assert isinstance(fault, LocalFault)
    assert "meshpacs init" in fault.mend
    create_home(tmp_path)
    fault = run("--home", str(tmp_path), "status").exception
    assert isinstance(fault, LocalFault)
    assert "meshpacs up" in fault.mend


def test_a_killed_node_counts_as_not_running(tmp_path: Path) -> None:
    with served(tmp_path, FakeNodeService()) as killed:
        pass
    fault = killed.run("status").exception
    assert isinstance(fault, LocalFault)
    assert "No node is running" in fault.what
    assert "No node is running" in killed.run("down").stdout
    assert killed.run("dicom", "ae", "list").exception is None
    assert killed.run("import", str(tmp_path / "config.toml")).stdout.endswith("not DICOM.\n")


def test_a_command_passes_on_the_nodes_error(node: Served) -> None:
    node.mesh.fault = LocalFault("That is wrong.", "Do this.")
    for words in (["status"], ["find"], ["invite"]):
        fault = node.run(*words).exception
        assert isinstance(fault, LocalFault)
        assert (fault.what, fault.mend) == ("That is wrong.", "Do this.")
    node.mesh.fault = Unavailable("Later.", "Wait 3 s.")
    assert isinstance(node.run("find").exception, Unavailable)
    node.mesh.fault = None
    node.mesh.late_fault = Unavailable("Stopping.", "")
    assert isinstance(node.run("find").exception, Unavailable)


@pytest.mark.expensive
def test_an_answer_that_is_cut_off_is_an_error(node: Served) -> None:
    node.mesh.late_fault = ZeroDivisionError("x")
    fault = node.run("find").exception
    assert isinstance(fault, Unavailable)
    assert "before its answer was complete" in fault.what


@pytest.mark.parametrize("words", [["fetch", STUDY], ["import", "."]])
def test_progress_is_shown_in_a_terminal_and_not_on_standard_output(
    node: Served, words: list[str]
) -> None:
    quiet = node.run(*words)

    class Terminal(_NamedTextIOWrapper):
        def isatty(self) -> bool:
            return self.name == "<stderr>"

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("click.testing._NamedTextIOWrapper", Terminal)
        at_terminal = node.run(*words)
    assert at_terminal.stdout == quiet.stdout
    assert at_terminal.return_value == quiet.return_value
    assert len(at_terminal.stderr) > len(quiet.stderr)


def test_empty_lists_say_so(capsys: pytest.CaptureFixture[str]) -> None:
    print_lines(*peers.peer_lines([]))
    assert "meshpacs invite" in capsys.readouterr().out
    print_lines(*conflicts.conflict_lines([]))
    assert "No conflicts" in capsys.readouterr().out
    print_lines(*conflicts.conflict_lines([], lost=1))
    assert "active version of 1 image is missing" in capsys.readouterr().out


def test_peers_shows_problems_only_of_members_that_have_some(
    capsys: pytest.CaptureFixture[str],
) -> None:
    fine = replace(
        PEER,
        state=PeerState.LINKED,
        verdict=Verdict.ONLINE,
        last_error="",
        messages_dropped=0,
        clock_offset_us=None,
        round_trip_us=1500,
    )
    print_lines(*peers.detail_lines([to_json(fine), to_json(replace(PEER, mend=""))]))
    out = capsys.readouterr().out
    assert "1.5 ms" in out
    assert out.count("connection refused") == 1


def test_peers_shows_who_is_away(capsys: pytest.CaptureFixture[str]) -> None:
    member = Member(PEER.node, PEER.name, PEER.role, away_until_s=1_799_323_200)
    verdict, finding = judge(member, Observation(None), 0)
    print_lines(*peers.detail_lines([to_json(replace(PEER, verdict=verdict, finding=finding))]))
    assert "Süd is away until Thursday, 2027-01-07." in capsys.readouterr().out


def test_status_says_how_to_switch_copies_on(capsys: pytest.CaptureFixture[str]) -> None:
    for least, words in ((0, "set least = 2"), (1, "copies.least is 1"), (3, "3 clinics should")):
        print_lines(*status.status_lines(to_json(replace(STATUS, copies_least=least))))
        assert words in " ".join(capsys.readouterr().out.split())


def test_status_of_a_relay_says_nothing_about_copies(capsys: pytest.CaptureFixture[str]) -> None:
    select(None)  # other tests use homes with such a name
    print_lines(*status.status_lines(to_json(replace(STATUS, role=Role.RELAY))))
    assert "copies" not in capsys.readouterr().out


def test_status_shows_only_details_that_exist(capsys: pytest.CaptureFixture[str]) -> None:
    view = to_json(STATUS)
    view["troubles"] = [{"level": "degraded", "what": "It rains.", "mend": ""}]
    view["archive"] |= {"conflicts": 0, "repaired": []}
    view["roster"] |= {"forks": [], "suspended": []}
    view["config"] |= {"refused": "", "waits_for_restart": []}
    view["founder"] = False
    print_lines(*status.status_lines(view))
    out = capsys.readouterr().out
    assert "It rains." in out
    assert not any(word in out for word in ("conflicts", "repaired", "fork", "not used", "restart"))


def test_delete_shows_other_copies_and_asks_for_confirmation(node: Served) -> None:
    declined = node.run("delete", "1.2.3", answer="n\n")
    assert declined.exception is not None
    assert node.mesh.asked[-1] == ("delete", "1.2.3", False, False)
    deleted = node.run("delete", "1.2.3", "--even-if-last", answer="y\n")
    assert deleted.return_value == 0
    assert node.mesh.asked[-1] == ("delete", "1.2.3", True, True)
    for words in (
        "3 instances here, 1.0 MB, and 1 inactive version.", "Süd has 2 of them.",
        "No other clinic that answered has 1 of them.", "No answer from Nord.",
    ):  # fmt: skip
        assert words in deleted.stderr, words
    assert "3 instances deleted" in deleted.stdout
    document = json.loads(node.run("delete", "1.2.3", "--yes", "--json").stdout)
    assert (document["deleted"], document["copies"][0]["instances"]) == (True, 2)
    assert len([what for what in node.mesh.asked if what[0] == "delete"]) == 4  # type: ignore[index]


def test_erase_asks_only_for_the_argument_that_is_missing(node: Served) -> None:
    assert "Add --reason" in str(node.run("erase", "1.2.3").exception)
    assert "Give a Study Instance UID" in str(node.run("erase", "--stop").exception)
    assert "only one of" in str(node.run("erase", "1.2.3", "--stop", "--keep").exception)
    assert "take no study" in str(node.run("erase", "1.2.3", "--stop-all", "South").exception)
    assert not node.mesh.asked


def test_erase_says_what_happens_and_asks_for_confirmation(node: Served) -> None:
    declined = node.run("erase", "1.2.3", "--reason", "faulty", answer="n\n")
    assert declined.exception is not None
    assert node.mesh.asked == [("erase", "1.2.3", "faulty", (), (), False, False)]
    for words in (
        "3 instances can be erased, 1.0 MB.", "1 instance also received at West",
        "Muster, Eva, Patient ID 4711",
        "Copies at Süd.", "No answer from Nord. They erase their copies when they are back.",
        "The version at Süd is too old",
    ):  # fmt: skip
        assert words in declined.stderr, words
    erased = node.run("erase", "1.2.3", "--reason", "faulty", "--yes")
    assert erased.return_value == 1  # Nord has not answered
    assert "3 instances erased" in erased.stdout
    assert (
        f"Copies at Süd: `meshpacs erase --list --home {node.home.folder}` shows" in erased.stdout
    )
    node.mesh.waiting = True
    waiting = node.run("erase", "1.2.3", "--reason", "faulty", "--yes")
    assert "meshpacs erase 1.2.3 --approve" in waiting.stdout
    document = json.loads(node.run("erase", "1.2.3", "--reason", "test", "--yes", "--json").stdout)
    assert (document["erased"], document["waiting"]) == (False, True)


def test_erase_asks_in_spite_of_yes_if_a_study_has_several_patients(node: Served) -> None:
    words = "erase", "1.2.4", "--reason", "wrong-patient", "--yes"
    declined = node.run(*words, answer="n\n")
    assert "Other, Otto, Patient ID 9: series 1.2.4.2" in declined.stderr
    assert not any(what[-1] for what in node.mesh.asked)
    for more in (["--series", "1.2.4.2"], ["--all-patients"]):
        assert "3 instances erased" in node.run(*words, *more).stdout


def test_expired_studies_are_erased_by_one_command(node: Served) -> None:
    expired = AsyncMock(return_value=ExpiredList((ExpiredView("1.2.1", "2020-01-01"),)))
    node.mesh.deletion.retention = SimpleNamespace(expired=expired)
    done = node.run("expired", "--erase", "--yes")
    assert done.return_value == 1
    for words in ("1 study erased.", "erase expired --approve", "1.2.3: It has a legal hold."):
        assert words in done.stdout, words


def test_a_list_of_expired_studies_says_that_it_is_incomplete(node: Served) -> None:
    expired = AsyncMock(return_value=ExpiredList((), ("1.2.1",), ("Ost",)))
    node.mesh.deletion.retention = SimpleNamespace(expired=expired)
    for options in ((), ("--erase", "--yes")):
        done = node.run("expired", *options)
        assert done.return_value == 1
        assert "incomplete: 1 study" in done.stdout
        assert "No answer from Ost" in done.stdout
        assert "must still be kept" not in done.stdout


def test_erasures_are_listed_with_what_each_clinic_has_done(node: Served) -> None:
    listed = node.run("erase", "--list").stdout
    for words in ("by Nord (wrong-patient)", "hidden at Nord", "No answer yet from Süd",
                  "a study that was never here", "only after the founding clinic"):  # fmt: skip
        assert words in listed, words
    assert "was stopped" in node.run("erase", "1.2.3", "--stop").stdout
    assert len(json.loads(node.run("erase", "1.2.3", "--approve", "--json").stdout)) == 1
    assert node.mesh.asked[-2:] == [("stop", "1.2.3"), ("approve", "1.2.3")]
    for wrong in (["1.2.3"], ["--stop"], ["--list", "--stop"], ["1.2.3", "--stop", "--approve"]):
        assert isinstance(node.run("erase", *wrong).exception, UsageError)


def test_the_owner_of_a_restricted_study_is_not_listed_as_lacking_it(node: Served) -> None:
    receipts = [replace(each, state=ReceiptState.HEARD) for each in ERASURE.receipts]

    async def erasures(_study_uid: str) -> tuple[object, ...]:
        return (replace(ERASURE, reason="restricted", kept_by="Nord", receipts=tuple(receipts)),)

    node.mesh.erasure_list.erasures = erasures
    assert node.run("erase", "--list").stdout.splitlines()[1:] == [
        "  applies to all clinics but its owner, Nord",
        "  No copy reported by Süd.",
    ]


def test_health_does_not_say_fine_while_copies_are_missing(node: Served) -> None:
    async def report() -> object:
        return replace(HEALTH, level=Health.FINE, troubles=(), uncopied=True)

    node.mesh.health.report = report
    result = node.run("health")
    assert result.return_value == 0
    assert result.stdout.startswith("Nord works, but not all studies have their copies yet\n")


def test_hold_begins_ends_and_lists_holds(node: Served) -> None:
    assert "is on legal hold (Süd, legal" in node.run("hold", "1.2.3", "--reason", "legal").stdout
    assert "is no longer on legal hold" in node.run("hold", "1.2.3", "--off").stdout
    assert node.mesh.asked == [("hold", "1.2.3", "legal"), ("end_hold", "1.2.3")]
    assert json.loads(node.run("hold", "--list", "--json").stdout)["holds"][0]["reason"] == "legal"
    assert isinstance(node.run("hold").exception, UsageError)


def test_retire_says_what_only_that_clinic_has(node: Served) -> None:
    assert node.run("retire", "Süd", answer="n\n").exception is not None
    assert node.mesh.asked == [("retire", "Süd", False)]
    retired = node.run("retire", "Süd", answer="y\n")
    assert retired.return_value == 1
    for words in (
        "Süd (0b0b0b0b) is retired.",
        "has all of 1 study",
        STUDY,
        "are now copying these studies",
    ):
        assert words in retired.stdout, words
    node.mesh.departure = replace(node.mesh.departure, only_there=())
    ready = node.run("retire", "Süd", "--yes")
    assert ready.return_value == 0
    assert "meshpacs revoke 'Süd'" in ready.stdout
    node.mesh.departure = replace(node.mesh.departure, restricted=1)
    for flags, code in (((), 1), (("--except-restricted",), 0)):
        restricted = node.run("retire", "Süd", "--yes", *flags)
        assert restricted.return_value == code
        assert "Other clinics have all its other studies." in restricted.stdout
    node.mesh.departure = replace(node.mesh.departure, complete=False)
    silent = node.run("retire", "Süd", "--yes")
    assert silent.return_value == 1
    assert "did not answer completely" in silent.stdout
    assert "Make sure that its node is running" in silent.stdout
    node.mesh.departure = replace(node.mesh.departure, only_there=(STUDY,), copied=False)
    assert "fetch its studies at another clinic" in node.run("retire", "Süd", "--yes").stdout
    assert node.run("retire", "Süd", "--yes", "--json").return_value == 1


def test_retire_does_not_advise_to_revoke_a_clinic_with_unreleased_studies(node: Served) -> None:
    node.mesh.departure = replace(node.mesh.departure, only_there=(), unreleased=2)
    retired = node.run("retire", "Süd", "--yes", "--except-restricted")
    assert retired.return_value == 1
    assert "meshpacs revoke" not in retired.stdout
    for text in (retired.stdout, node.run("revoke", "Süd", answer="y\n").stderr):
        assert "has not released 2 studies" in text
        assert "meshpacs migrate --release" in text


def test_revoke_names_the_studies_that_would_be_lost(node: Served) -> None:
    assert STUDY in node.run("revoke", "Süd", answer="y\n").stderr
    assert node.mesh.asked[-2:] == [("retire", "Süd", False), ("revoke", "Süd")]


def test_token_add_prints_the_token_alone(node: Served) -> None:
    text = node.run("token", "add", "ohif").stdout
    assert text == text.strip() + "\n"
    assert len(text) > 40
    assert "ohif" in node.run("token", "list").stdout
    (listed,) = json.loads(node.run("token", "list", "--json").stdout)["tokens"]
    assert (listed["name"], listed["role"]) == ("ohif", "viewer")
    assert "no longer" in node.run("token", "remove", "ohif").stdout
    assert "meshpacs token add" in node.run("token", "list").stdout
