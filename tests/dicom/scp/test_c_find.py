"""C-FIND as SCP (PS3.4 C.4.1)."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_IDENTIFIER_BYTES
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level, Record, Value
from meshpacs.dataset.encoding import read_data_set
from meshpacs.dataset.uids import PATIENT_ROOT_FIND, STUDY_ROOT_FIND
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol.identifiers import write_request_identifier
from meshpacs.dicom.protocol.messages import CancelRequest, FindRequest, FindResponse
from meshpacs.dicom.scp.accepted_association import LATER
from meshpacs.dicom.scu.requestor import Requestor
from meshpacs.dicom.tcp_transport import TcpTransport
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import Status
from tests.dicom.running_server import FakeAeRegistry, RunningServer, run_dcmtk, running_server
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import FOUND, NORD, RECORD, STUDY, SUED
from tests.node.whole_nodes import local_mesh, study

NAME, PATIENT_ID, ISSUER, STUDY_UID = 0x0010_0010, 0x0010_0020, 0x0010_0021, 0x0020_000D
Key = tuple[int, Value]
Rows = list[Record]


async def send_find(
    requestor: Requestor,
    level: Level,
    keys: Sequence[Key],
    *,
    root: str = STUDY_ROOT_FIND,
    raw: bytes | None = None,
) -> FindRequest:
    context = requestor.agreement.of(root)[0]
    request = FindRequest(has_data=True, message_id=requestor.next_id(), sop_class=root)
    identifier = write_request_identifier(level, keys, explicit=True) if raw is None else raw
    await requestor.connection.send(context.id, request, identifier)
    return request


async def find(
    requestor: Requestor, level: Level, keys: Sequence[Key], **options: Any
) -> tuple[Rows, list[int], FindResponse]:
    """Matches, statuses of their responses, and the final response."""
    await send_find(requestor, level, keys, **options)
    rows: Rows = []
    statuses: list[int] = []
    while True:
        _, answer, row = await requestor.receive()
        assert isinstance(answer, FindResponse)
        if not answer.has_data:
            return rows, statuses, answer
        statuses.append(answer.status)
        rows.append(read_data_set(row, explicit=True, default="ascii").record)


STUDY_KEYS = [(NAME, ()), (PATIENT_ID, ()), (STUDY_UID, ()), (0x0020_1208, ())]


async def test_matches_have_the_availability_and_the_final_response_counts_missing_members() -> (
    None
):
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        rows, statuses, end = await find(requestor, Level.STUDY, STUDY_KEYS)
    assert (end.status, end.comment) == (0, "INCOMPLETE 1/2")
    assert statuses == [0xFF00]
    assert rows == [
        {
            NAME: RECORD[NAME],
            PATIENT_ID: ("12345678",),
            STUDY_UID: (STUDY,),
            0x0020_1208: ("30",),
            0x0008_0052: ("STUDY",),
            0x0008_0054: ("MESHPACS",),
            0x0008_0056: ("ONLINE",),
        }
    ]


async def test_the_last_matches_and_the_final_response_are_one_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scp.c_find.WRITE_BYTES", 800)
    wrote: list[int] = []

    class Counted(TcpTransport):
        def send_nowait(self, *parts: bytes | memoryview) -> int:
            wrote.append(sum(map(len, parts)))
            return super().send_nowait(*parts)

    mesh = FakeNodeService(found=replace(FOUND, matches=FOUND.matches * 7))
    monkeypatch.setattr("meshpacs.dicom.server.TcpTransport", Counted)
    async with running_server(mesh) as server, server.associate() as requestor:
        wrote.clear()
        rows, _, _ = await find(requestor, Level.STUDY, STUDY_KEYS)
        assert len(rows) == 7
        assert len(wrote) == 2, "as much as is sent at once, then what is left and the end"


async def test_a_match_of_which_a_part_is_elsewhere_is_nearline() -> None:
    partial = replace(FOUND, matches=(Match(RECORD, (NORD, SUED), partial=(NORD,)),))
    async with running_server(FakeNodeService(partial)) as server, server.associate() as requestor:
        (row,), _, _ = await find(requestor, Level.STUDY, STUDY_KEYS)
        assert row[0x0008_0056] == ("NEARLINE",)


async def test_a_match_of_another_member_is_nearline_and_has_an_issuer_of_patient_id() -> None:
    elsewhere = replace(FOUND, matches=(Match(RECORD, (SUED,)),))
    anonymous = replace(FOUND, matches=(Match({**RECORD, PATIENT_ID: ()}, (SUED,)),))
    issued = replace(FOUND, matches=(Match({**RECORD, ISSUER: ("Stadt",)}, (SUED,)),))
    for found, issuer in ((elsewhere, ("Süd",)), (anonymous, ()), (issued, ("Stadt",))):
        async with (
            running_server(FakeNodeService(found)) as server,
            server.associate() as requestor,
        ):
            (row,), _, _ = await find(requestor, Level.STUDY, [*STUDY_KEYS, (ISSUER, ())])
            assert row[0x0008_0056] == ("NEARLINE",)
            assert row[ISSUER] == issuer


async def test_retrieve_ae_title_is_the_called_title() -> None:
    async with (
        running_server(FakeNodeService(), "EAST", "WEST") as server,
        server.associate(called="WEST") as requestor,
    ):
        (row,), _, _ = await find(requestor, Level.STUDY, STUDY_KEYS)
        assert row[0x0008_0054] == ("WEST",)


async def test_ignored_keys_change_the_pending_status() -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        keys = [*STUDY_KEYS, (0x0008_103E, ("Head",))]
        _, statuses, end = await find(requestor, Level.STUDY, keys)
        assert statuses == [0xFF01]
        assert end.status == 0


@pytest.mark.parametrize(
    ("level", "keys", "root", "offending"),
    [
        (Level.PATIENT, STUDY_KEYS, STUDY_ROOT_FIND, 0x0008_0052),
        (Level.STUDY, [(PATIENT_ID, ("4*",))], PATIENT_ROOT_FIND, PATIENT_ID),
        (Level.STUDY, [(STUDY_UID, ("1.*",))], STUDY_ROOT_FIND, STUDY_UID),
    ],
)
async def test_an_identifier_that_does_not_match_the_sop_class_is_a900(
    level: Level, keys: list[Key], root: str, offending: int
) -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, server.associate() as requestor:
        rows, _, end = await find(requestor, level, keys, root=root)
        assert (rows, end.status, end.offending) == ([], 0xA900, (offending,))
        assert mesh.asked == []
        assert (await find(requestor, Level.STUDY, STUDY_KEYS))[2].status == 0


@pytest.mark.parametrize("raw", [b"\x08\0\x05", b"\0" * (MAX_IDENTIFIER_BYTES + 3_000_000)])
async def test_an_unreadable_or_oversized_identifier_is_c001(raw: bytes) -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        assert (await find(requestor, Level.STUDY, [], raw=raw))[2].status == 0xC001
        assert (await find(requestor, Level.STUDY, STUDY_KEYS))[2].status == 0


async def test_a_list_that_comes_in_pages_is_answered_whole() -> None:
    mesh = FakeNodeService(replace(FOUND, matches=FOUND.matches * 400, report=None), pages=5)
    async with running_server(mesh) as server, server.associate() as requestor:
        rows, _, end = await find(requestor, Level.STUDY, STUDY_KEYS)
        assert (len(rows), end.status, end.comment) == (2000, 0, "")


async def test_matches_that_were_left_out_are_in_the_error_comment_of_a_success() -> None:
    for found in (FOUND, replace(FOUND, report=None)):
        async with (
            running_server(FakeNodeService(replace(found, truncated=True))) as server,
            server.associate() as requestor,
        ):
            rows, _, end = await find(requestor, Level.STUDY, STUDY_KEYS)
            comment = "MORE MATCHES EXIST THAN ARE LISTED"
            assert (len(rows), end.status, end.comment) == (1, 0, comment)


async def test_a_failed_search_is_a700() -> None:
    async with (
        running_server(FakeNodeService(fault=Unavailable("Asked too often."))) as server,
        server.associate() as requestor,
    ):
        _, _, end = await find(requestor, Level.STUDY, STUDY_KEYS)
        assert (end.status, end.comment) == (0xA700, LATER)


async def test_unresolved_counts_are_in_the_error_comment() -> None:
    report = FOUND.report
    assert report is not None
    whole = replace(report, members=report.members[:1])
    async with (
        running_server(FakeNodeService(replace(FOUND, report=whole, unresolved=1))) as server,
        server.associate() as requestor,
    ):
        assert (await find(requestor, Level.STUDY, STUDY_KEYS))[
            2
        ].comment == "COUNTS MAY BE TOO LOW"
    async with (
        running_server(FakeNodeService(replace(FOUND, report=whole))) as server,
        server.associate() as requestor,
    ):
        assert (await find(requestor, Level.STUDY, STUDY_KEYS))[2].comment == ""


async def test_patients_without_an_issuer_are_searched_only_in_this_archive() -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, server.associate() as requestor:
        for issuer in ((), ("Stadt",)):
            keys = [(PATIENT_ID, ("4711",)), (ISSUER, issuer)]
            await find(requestor, Level.PATIENT, keys, root=PATIENT_ROOT_FIND)
    local = [asked[3] for asked in mesh.asked if isinstance(asked, tuple)]
    assert local == [True, False]
    assert all(asked[4] == 3_000_000 for asked in mesh.asked if isinstance(asked, tuple))


async def test_the_only_member_of_a_mesh_searches_its_archive_without_a_query_to_the_mesh(
    tmp_path: Path,
) -> None:
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "files", {"a": study(1), "b": study(2)})
        async with running_server(nord.service) as server, server.associate() as requestor:
            rows, _, end = await find(requestor, Level.STUDY, STUDY_KEYS)
            assert (len(rows), end.status, end.comment) == (2, 0, "")
            assert nord.context.engine_driver.queries_closed == 0
            await mesh.member("Süd", nord)
            await find(requestor, Level.STUDY, STUDY_KEYS)
            assert nord.context.engine_driver.queries_closed == 1


async def test_a_cancel_ends_the_query_but_not_the_association() -> None:
    mesh = FakeNodeService(silent=True)
    async with running_server(mesh) as server, server.associate() as requestor:
        request = await send_find(requestor, Level.STUDY, STUDY_KEYS)
        other = request.message_id + 1
        await requestor.connection.send(1, CancelRequest(responded_id=other))
        await requestor.connection.send(1, CancelRequest(responded_id=request.message_id))
        with trio.fail_after(30):
            answer = await requestor.receive_response(request)
        assert answer.status == 0xFE00
        assert mesh.left.is_set()
        request = await send_find(requestor, Level.STUDY, STUDY_KEYS)
        await requestor.connection.send(1, CancelRequest(responded_id=request.message_id))
        assert (await requestor.receive_response(request)).status == 0xFE00


async def test_a_cancelled_query_may_be_followed_by_the_next_at_once() -> None:
    """Viewers that ask at each key stroke do this."""
    mesh = FakeNodeService(silent=True)
    async with running_server(mesh) as server, server.associate() as requestor:
        requests = []
        for _ in range(4):
            requests.append(await send_find(requestor, Level.STUDY, STUDY_KEYS))
            cancel = CancelRequest(responded_id=requests[-1].message_id)
            await requestor.connection.send(1, cancel)
        with trio.fail_after(30):
            for request in requests:
                assert (await requestor.receive_response(request)).status == 0xFE00


async def test_a_second_query_before_the_first_response_ends_the_association() -> None:
    async with (
        running_server(FakeNodeService(silent=True)) as server,
        server.associate() as requestor,
    ):
        for _ in range(2):
            await send_find(requestor, Level.STUDY, STUDY_KEYS)
        with trio.fail_after(30), pytest.raises(Unavailable):
            await requestor.receive()


async def test_a_search_ends_when_the_caller_hangs_up() -> None:
    mesh = FakeNodeService(silent=True)
    async with running_server(mesh) as server, server.associate() as requestor:
        await send_find(requestor, Level.STUDY, STUDY_KEYS)
        while not mesh.asked:
            await trio.sleep(0.001)
        await requestor.connection.abort()
        with trio.fail_after(30):
            await mesh.left.wait()


# ---------------------------------------------------------------- DCMTK with real nodes


def printed_values(output: str, keyword: str) -> list[str]:
    """The values of one attribute in the responses that findscu prints."""
    answers = output.partition("Find Response")[2]
    return [v.strip(" \0") for v in re.findall(rf"\[(.*?)\s*\].*{keyword}\b", answers)]


QUESTION = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k", "StudyInstanceUID")


async def ask(server: RunningServer, *keys: str) -> str:
    return await run_dcmtk("findscu", server, *QUESTION, *(w for key in keys for w in ("-k", key)))


@pytest.mark.timeout(180)
async def test_findscu_finds_studies_of_the_whole_mesh(tmp_path: Path) -> None:
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder(issuer="")
        sued = await nodes.member("Süd", nord, issuer="")
        await nord.take_in(tmp_path / "n", {"1": study(1), "2": study(2)})
        await sued.take_in(tmp_path / "s", {"2": study(2), "3": study(3)})
        async with running_server(nord.service) as server:
            output = await ask(
                server, "PatientName=mus*", "NumberOfStudyRelatedInstances", "IssuerOfPatientID"
            )
            uids = printed_values(output, "StudyInstanceUID")
            assert sorted(uids) == [f"1.2.826.0.1.{n}" for n in (1, 2, 3)]
            where = dict(zip(uids, printed_values(output, "InstanceAvailability"), strict=True))
            assert [where[f"1.2.826.0.1.{n}"] for n in (1, 2, 3)] == ["ONLINE"] * 2 + ["NEARLINE"]
            assert printed_values(output, "RetrieveAETitle") == ["MESHPACS"] * 3
            assert printed_values(output, "NumberOfStudyRelatedInstances") == ["1"] * 3
            assert printed_values(await ask(server, "PatientName=nobody"), "StudyInstanceUID") == []
            # Only a match of another member needs an issuer: its PatientID 7 may be another person.
            assert len(printed_values(output, "IssuerOfPatientID")) in (1, 2)  # both own study 2


@pytest.mark.timeout(180)
async def test_a_stopped_member_does_not_delay_the_response(
    tmp_path: Path,
) -> None:
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await nord.take_in(tmp_path / "n", {"1": study(1)})
        await sued.take_in(tmp_path / "s", {"2": study(2)})
        await sued.stop()
        async with running_server(nord.service) as server, server.associate() as requestor:
            with trio.fail_after(10):
                rows, _, end = await find(requestor, Level.STUDY, STUDY_KEYS)
            assert [row[STUDY_UID] for row in rows] == [("1.2.826.0.1.1",)]
            assert (end.status, end.comment) == (0, "INCOMPLETE 1/2")
            output = await ask(server, "PatientName")
            assert printed_values(output, "StudyInstanceUID") == ["1.2.826.0.1.1"]


class ViewerRegistry(FakeAeRegistry):
    """An AE registry with options for the viewer SHY on this host."""

    def entries_for(self, title: str, host: str) -> tuple[RemoteAe, ...]:
        if (title, host) != ("SHY", "127.0.0.1"):
            return ()
        return (RemoteAe(title, host, online=True, incomplete_fails=True),)


async def test_registry_options_for_a_viewer_change_availability_and_status() -> None:
    elsewhere = replace(FOUND, matches=(Match(RECORD, (SUED,)),))
    whole = replace(elsewhere, report=None)
    assert FOUND.report is not None
    failed = tuple(
        replace(m, status=Status.FAILED) if m.node == NORD else m for m in FOUND.report.members
    )
    blind = replace(elsewhere, report=replace(FOUND.report, members=failed))
    lost = tuple(replace(m, status=Status.ANSWERED, lost=1) for m in FOUND.report.members)
    damaged = replace(elsewhere, report=replace(FOUND.report, members=lost))
    cases: list[tuple[QueryResult, str, str, tuple[int, str]]] = [
        (elsewhere, "SHY", "ONLINE", (0xC001, "INCOMPLETE 1/2")),
        (elsewhere, "OPEN", "NEARLINE", (0x0000, "INCOMPLETE 1/2")),
        (whole, "SHY", "ONLINE", (0x0000, "")),
        (damaged, "SHY", "ONLINE", (0x0000, "LOST STUDIES MAY MATCH")),
        (blind, "OPEN", "NEARLINE", (0xC001, "THIS NODE CANNOT SEARCH ITS OWN ARCHIVE")),
    ]
    for found, calling, availability, ending in cases:
        async with (
            running_server(FakeNodeService(found), ae_registry=ViewerRegistry()) as server,
            server.associate(calling=calling) as r,
        ):
            (row,), _, end = await find(r, Level.STUDY, STUDY_KEYS)
        assert row[0x0008_0056] == (availability,)
        assert (end.status, end.comment) == ending


async def test_a_query_ends_when_its_caller_has_left() -> None:
    mesh = FakeNodeService(silent=True)
    async with running_server(mesh) as server, server.associate() as requestor:
        await send_find(requestor, Level.STUDY, STUDY_KEYS)
        await trio.testing.wait_all_tasks_blocked()
        await requestor.connection.abort()
        with trio.fail_after(30):
            await mesh.left.wait()
