"""Which studies a C-GET selects, and how it reports failures (PS3.4 C.4.2.2)."""

from collections.abc import Sequence

import pytest
import structlog.testing
import trio

from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level, Value
from meshpacs.dataset.uids import PATIENT_ROOT_GET
from meshpacs.dicom.protocol.messages import GetResponse
from meshpacs.dicom.scp import c_get_move as module
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import CompletenessReport, Status
from meshpacs.query.same_person import Demographics
from tests.dicom.running_server import MR, running_server
from tests.dicom.scp.retrieving_client import (
    GET_PAIRS,
    ROLES,
    RetrieveResult,
    connected,
    counts,
    get,
    send_get,
)
from tests.dicom.scp.test_c_find import find
from tests.dicom.scp.test_c_get_move import ONE, PATIENT_ID, SERIES_UID, STUDY_UID, entry, node_with
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import FOUND, NORD, STUDY, SUED

ISSUER = 0x0010_0021


def query_result(*matches: Match, silent: int = 0) -> QueryResult:
    report = FOUND.report
    assert isinstance(report, CompletenessReport)
    members = tuple(
        replace(report.members[0], status=Status.UNREACHABLE if n < silent else Status.ANSWERED)
        for n in range(2)
    )
    return replace(FOUND, matches=matches, report=replace(report, members=members))


def match_of(number: str, *, issuer: str = "", holder: bytes = NORD, study: str = STUDY) -> Match:
    row = {PATIENT_ID: (number,), STUDY_UID: (study,)}
    return Match(row | ({ISSUER: (issuer,)} if issuer else {}), (holder,))


async def get_with_matches(
    known: QueryResult, *keys: tuple[int, Value], issuer: str = "", level: Level = Level.STUDY
) -> tuple[RetrieveResult, FakeNodeService]:
    """Perform a Patient Root C-GET in a mesh with these matches."""
    holder = node_with(1)
    holder.found = known
    async with connected(holder, issuer=issuer) as requestor:
        result = await get(requestor, list(keys), level=level, root=PATIENT_ROOT_GET)
    return result, holder


NUMBER, THE_STUDY = (PATIENT_ID, ("4711",)), (STUDY_UID, (STUDY,))


@pytest.mark.parametrize(
    ("known", "issuer", "sent"),
    [
        (match_of("4711"), (), 1),
        (match_of("4712"), (), 0),
        (match_of("4711", issuer="Ost", holder=SUED), (), 1),
        (match_of("4711", issuer="Ost", holder=SUED), ("Ost",), 1),
        (match_of("4711", issuer="Ost", holder=SUED), ("West",), 0),
        (match_of("4711", holder=SUED), ("Süd",), 1),
        (match_of("4711", holder=SUED), ("Nord",), 0),
    ],
)
async def test_a_study_of_another_patient_is_not_sent(
    known: Match, issuer: Value, sent: int
) -> None:
    keys = (NUMBER, THE_STUDY, *([(ISSUER, issuer)] if issuer else []))
    result, holder = await get_with_matches(query_result(known), *keys)
    assert (result.end.status, result.counts) == (0, (None, sent, 0, 0))
    retrieved = [asked for asked in holder.asked if isinstance(asked, tuple) and asked[0] != "find"]
    assert len(retrieved) == sent


async def test_a_series_of_another_patient_is_not_sent() -> None:
    series = (SERIES_UID, ("1.2",))
    for number, sent in (("4711", 1), ("4712", 0)):
        result, _ = await get_with_matches(
            query_result(match_of(number)), NUMBER, THE_STUDY, series, level=Level.SERIES
        )
        assert result.counts == (None, sent, 0, 0)


async def test_a_study_with_two_patients_is_refused() -> None:
    both = Demographics("", "", "4711"), Demographics("", "", "9")
    matches = (replace(match_of(each.number), patients=both) for each in both)
    result, holder = await get_with_matches(query_result(*matches), NUMBER, THE_STUDY)
    assert (result.end.status, result.end.offending) == (0xC001, (STUDY_UID,))
    assert result.instances == {}
    assert all(isinstance(asked, tuple) and asked[0] == "find" for asked in holder.asked)


async def test_a_missing_study_is_a_failure_if_members_are_silent() -> None:
    result, _ = await get_with_matches(query_result(silent=1), NUMBER, THE_STUDY)
    assert (result.end.status, result.end.comment) == (
        0xA702,
        "NOT FOUND, AND 1 MEMBERS ARE SILENT",
    )


async def test_a_missing_study_is_a_failure_if_it_may_be_lost() -> None:
    known = query_result()
    assert known.report is not None
    members = tuple(replace(each, lost=1) for each in known.report.members)
    known = replace(known, report=replace(known.report, members=members))
    result, _ = await get_with_matches(known, NUMBER, THE_STUDY)
    assert (result.end.status, result.end.comment) == (0xA702, "NOT FOUND: IT MAY BE A LOST STUDY")


async def test_a_patient_is_retrieved_with_a_warning_if_a_study_may_be_lost() -> None:
    known = query_result(match_of("4711"))
    members = tuple(replace(each, lost=1) for each in known.report.members)
    known = replace(known, report=replace(known.report, members=members))
    result, _ = await get_with_matches(known, NUMBER, level=Level.PATIENT)
    assert (result.end.status, result.end.comment) == (0xB000, "LOST STUDIES MAY MATCH")


async def test_a_patient_id_of_two_issuers_needs_the_issuer() -> None:
    both = query_result(match_of("4711", issuer="A"), match_of("4711", issuer="B", study="1.9"))
    result, _ = await get_with_matches(both, NUMBER, level=Level.PATIENT)
    assert (result.end.status, result.end.offending) == (0xC001, (PATIENT_ID,))
    result, holder = await get_with_matches(both, NUMBER, (ISSUER, ("B",)), level=Level.PATIENT)
    assert result.end.status == 0
    assert holder.asked[1:] == [("retrieve", "1.9", frozenset(), frozenset())]


async def test_a_patient_id_without_issuer_is_of_the_configured_issuer() -> None:
    known = query_result(
        match_of("4711", issuer="HERE", holder=SUED),
        match_of("4711", issuer="OST", holder=SUED, study="1.9"),
    )
    for issuer, local_only in (("HERE", False), ("", True)):
        _, holder = await get_with_matches(known, NUMBER, level=Level.PATIENT, issuer=issuer)
        asked, *retrieved = holder.asked
        assert isinstance(asked, tuple)
        assert asked[3] is local_only
        only: object = ("retrieve", STUDY, frozenset(), frozenset())
        assert retrieved == ([only] if issuer else [])


# ---------------------------------------------------------------- responses and logs


async def test_pending_responses_are_sent_during_the_search(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PENDING_S", 0.01)
    async with connected(FakeNodeService(silent=True)) as requestor:
        await send_get(requestor, ONE)
        for _ in range(3):
            with trio.fail_after(30):
                _, command, _ = await requestor.receive()
            assert isinstance(command, GetResponse)
            assert command.status == 0xFF00
            # PS3.4 C.4.2.1.6 requires a number before it is known. 0 would mean the end.
            assert counts(command) == (1, 0, 0, 0)


async def test_failures_are_logged_in_one_line_with_counts() -> None:
    holder = node_with(1)
    holder.held = {entry(n, 1): None for n in range(1, 1001)}
    holder.held |= {entry(n, 1, sop_class=MR): b"m" for n in range(2000, 2010)}
    holder.held |= {entry(3000, 1): b"c"}
    with structlog.testing.capture_logs() as lines:
        async with connected(holder) as requestor:
            assert (await get(requestor, ONE, answer=0xA700)).end.status == 0xA702
    (line,) = [line for line in lines if line["log_level"] == "warning"]
    assert line["event"] == "dicom_instances_not_sent"
    assert line["failed"] == 1011
    reasons = line["reasons"]
    assert reasons.pop("No member could send it to this node.") == 1000
    assert reasons.pop("The receiver answered A700.") == 1
    ((words, count),) = reasons.items()
    assert words.endswith(f"for its SOP class {MR} nothing was accepted.")
    assert count == 10


SECRET = "/srv/archive/Muster^Anna"


@pytest.mark.parametrize("kind", [Unavailable, Damaged, LocalFault])
async def test_details_of_failures_are_logged_and_not_sent(
    kind: type[MeshError],
) -> None:
    fault = kind(f"{SECRET} could not be read.", "Look there.")
    with structlog.testing.capture_logs() as lines:
        async with (
            running_server(FakeNodeService(fault=fault)) as server,
            server.associate(pairs=(*server.pairs, *GET_PAIRS), roles=ROLES) as requestor,
        ):
            comments: Sequence[str] = [
                (await find(requestor, Level.STUDY, [*ONE]))[2].comment,
                (await get(requestor, ONE)).end.comment,
                (
                    await get(requestor, [NUMBER], level=Level.PATIENT, root=PATIENT_ROOT_GET)
                ).end.comment,
                (await get(requestor, [NUMBER, THE_STUDY], root=PATIENT_ROOT_GET)).end.comment,
            ]
    assert all(comments)
    assert not any("/" in comment or "Muster" in comment for comment in comments)
    assert all(len(comment) <= 64 for comment in comments)
    logged = [line for line in lines if line["event"] == "dicom_request_failed"]
    assert len(logged) == 5  # the last request searches this archive, and then the mesh
    assert all(SECRET in line["what"] for line in logged)
