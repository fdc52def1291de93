"""C-FIND of the modality worklist (PS3.4 annex K)."""

import json
import subprocess
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pydicom
import pytest
import trio

from meshpacs.common.limits import MAX_IDENTIFIER_BYTES
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Record, Value
from meshpacs.dataset.encoding import read_data_set, write_data_set
from meshpacs.dataset.uids import MODALITY_WORKLIST_FIND
from meshpacs.dicom.protocol.identifiers import SCHEDULED_STEPS
from meshpacs.dicom.protocol.messages import CancelRequest, FindRequest, FindResponse
from meshpacs.dicom.scp import modality_worklist
from meshpacs.dicom.scp.worklist_files import vr_of
from meshpacs.dicom.scu.requestor import Requestor
from testbed.nodes import free_ports
from tests.dicom.running_server import PLAIN, RunningServer, running_server, tool
from tests.node.fake_node_service import FakeNodeService

NAME, PATIENT, ACCESSION, STUDY = 0x0010_0010, 0x0010_0020, 0x0008_0050, 0x0020_000D
STEP_ID = 0x0040_0009
STATION, DATE, TIME, MODALITY = 0x0040_0001, 0x0040_0002, 0x0040_0003, 0x0008_0060
EXAMPLES = Path("/usr/share/doc/dcmtk/examples")

ANNA = {
    "PatientName": "Äpfel^Anna",
    "PatientID": "17",
    "PatientWeight": 71.5,
    "StudyInstanceUID": "1.2.3.17",
    "ScheduledProcedureStepSequence": [
        {"Modality": "CT", "ScheduledStationAETitle": "CT1",
         "ScheduledProcedureStepStartDate": "20240105", "ScheduledProcedureStepStartTime": "0930"},
        {"Modality": "MR", "ScheduledStationAETitle": "MR1",
         "ScheduledProcedureStepStartDate": "20240106", "ScheduledProcedureStepStartTime": "0700"},
    ],
}  # fmt: skip
BERT = {
    "00100010": {"vr": "PN", "Value": [{"Alphabetic": "Yamada^Tarou", "Ideographic": "山田^太郎"}]},
    "00100020": {"vr": "LO", "Value": ["18"]},
    "00400100": {"vr": "SQ", "Value": [{
        "00080060": {"vr": "CS", "Value": ["CT"]},
        "00400001": {"vr": "AE", "Value": ["CT2", "CT1"]},
        "00400002": {"vr": "DA", "Value": ["20240106"]},
        "00400003": {"vr": "TM", "Value": ["093000"]},
    }]},
}  # fmt: skip


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "worklist"
    (folder / "OTHER").mkdir(parents=True)
    (folder / "day.json").write_text(json.dumps([ANNA, BERT]), encoding="utf-8")
    other = {"PatientID": "19", "ScheduledProcedureStepSequence": [{"Modality": "US"}]}
    (folder / "OTHER" / "us.json").write_text(json.dumps(other), encoding="utf-8")
    return folder


@asynccontextmanager
async def modality(folder: Path, called: str = "MESHPACS") -> AsyncIterator[Requestor]:
    async with (
        running_server(FakeNodeService(), "MESHPACS", "OTHER", worklist=folder) as server,
        server.associate(called=called, pairs=((MODALITY_WORKLIST_FIND, PLAIN),)) as requestor,
    ):
        yield requestor


async def find(
    requestor: Requestor, keys: Record, *, raw: bytes | None = None, cancel: bool = False
) -> tuple[list[Record], set[int], FindResponse]:
    context = requestor.agreement.of(MODALITY_WORKLIST_FIND)[0]
    request = FindRequest(
        has_data=True, message_id=requestor.next_id(), sop_class=MODALITY_WORKLIST_FIND
    )
    data = write_data_set(keys, explicit=True, terms=("ISO_IR 192",), known=vr_of)
    await requestor.connection.send(context.id, request, data if raw is None else raw)
    if cancel:
        await requestor.connection.send(context.id, CancelRequest(responded_id=request.message_id))
    rows: list[Record] = []
    statuses: set[int] = set()
    while True:
        _, answer, row = await requestor.receive()
        assert isinstance(answer, FindResponse)
        if not answer.has_data:
            return rows, statuses, answer
        statuses.add(answer.status)
        rows.append(read_data_set(row, explicit=True, default="ascii", known=vr_of).record)


def step(**keys: str) -> Record:
    """An identifier with these keys of the scheduled step."""
    tags = {"station": STATION, "date": DATE, "time": TIME, "modality": MODALITY}
    item: Record = {tag: (keys[name],) if name in keys else () for name, tag in tags.items()}
    return {SCHEDULED_STEPS: (item,), PATIENT: ()}


def patients_and_modalities(rows: Sequence[Record]) -> list[str]:
    """PatientID and modality of each match."""
    printed_values = []
    for row in rows:
        (item,) = row[SCHEDULED_STEPS]
        assert not isinstance(item, str)
        printed_values.append(f"{row[PATIENT][0]} {item[MODALITY][0]}")
    return printed_values


async def test_each_scheduled_step_is_a_match_ordered_by_time(folder: Path) -> None:
    async with modality(folder) as requestor:
        rows, statuses, end = await find(requestor, step() | {NAME: (), 0x0010_1030: ()})
    assert patients_and_modalities(rows) == ["17 CT", "17 MR", "18 CT"]
    assert [row[NAME] for row in rows] == [
        ("Äpfel^Anna",), ("Äpfel^Anna",), ("Yamada^Tarou=山田^太郎",)
    ]  # fmt: skip
    assert [row[0x0010_1030] for row in rows] == [("71.5",), ("71.5",), ()]
    assert (statuses, end.status) == ({0xFF00}, 0)


@pytest.mark.parametrize(
    ("keys", "wanted"),
    [
        (step(station="CT1"), ["17 CT", "18 CT"]),
        (step(station="CT2"), ["18 CT"]),
        (step(modality="CT", date="20240106"), ["18 CT"]),
        (step(date="20240105-20240106", time="0900-0800"), ["17 CT", "17 MR"]),
        (step(date="20240106-"), ["17 MR", "18 CT"]),
        (step() | {NAME: ("äpfel*",)}, ["17 CT", "17 MR"]),
        (step() | {NAME: ("*=山田*",)}, ["18 CT"]),
        (step() | {STUDY: ("1.2.3.17\\1.2.3.18",)}, ["17 CT", "17 MR"]),
        (step(modality="US"), []),
    ],
)
async def test_keys_match_inside_and_outside_of_the_step(
    folder: Path, keys: Record, wanted: list[str]
) -> None:
    async with modality(folder) as requestor:
        rows, _, _ = await find(requestor, keys)
    assert patients_and_modalities(rows) == wanted


async def test_an_empty_step_sequence_returns_the_whole_step(folder: Path) -> None:
    async with modality(folder) as requestor:
        both: tuple[Value, ...] = ((), ({},))
        for whole in both:
            rows, _, _ = await find(requestor, {SCHEDULED_STEPS: whole, PATIENT: ("18",)})
            ((item,),) = [row[SCHEDULED_STEPS] for row in rows]
            assert not isinstance(item, str)
            assert item == {
        0x0040_0020: ("SCHEDULED",),
                MODALITY: ("CT",), STATION: ("CT2", "CT1"), DATE: ("20240106",), TIME: ("093000",),
                STEP_ID: item[STEP_ID],
            }  # fmt: skip


async def test_steps_in_a_subfolder_are_for_callers_of_that_title(
    folder: Path,
) -> None:
    async with modality(folder, called="OTHER") as requestor:
        rows, _, _ = await find(requestor, step(modality="US"))
    assert patients_and_modalities(rows) == ["19 US"]


async def test_each_query_uses_the_current_files(folder: Path) -> None:
    async with modality(folder) as requestor:
        (folder / "day.json").write_text(json.dumps(ANNA), encoding="utf-8")
        assert patients_and_modalities((await find(requestor, step()))[0]) == ["17 CT", "17 MR"]
        (folder / "day.json").unlink()
        assert patients_and_modalities((await find(requestor, step()))[0]) == []
        (folder / "new.json").write_text(json.dumps(BERT), encoding="utf-8")
        assert patients_and_modalities((await find(requestor, step()))[0]) == ["18 CT"]


async def test_unknown_keys_are_ignored_and_change_the_status(folder: Path) -> None:
    private = b"\x09\x00\x01\x10LO\x02\x00ab"
    async with modality(folder) as requestor:
        keys = write_data_set(step(), explicit=True, known=vr_of)
        rows, statuses, end = await find(requestor, {}, raw=private + keys)
    assert (len(rows), statuses, end.status) == (3, {0xFF01}, 0)


async def test_invalid_identifiers_are_refused_with_the_tag(folder: Path) -> None:
    async with modality(folder) as requestor:
        _, _, end = await find(requestor, step(date="yesterday"))
        assert (end.status, end.offending) == (0xA900, (DATE,))
        _, _, end = await find(requestor, {PATIENT: tuple("ab" * 300)})
        assert end.status == 0xA900
        _, _, end = await find(requestor, {}, raw=b"\x10\x00\x20\x00LO\xff\x00x")
        assert end.status == 0xC001
        _, _, end = await find(requestor, {}, raw=bytes(MAX_IDENTIFIER_BYTES + 2))
        assert end.status == 0xC001


async def test_too_many_steps_are_a_failure_without_matches(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scp.modality_worklist.MAX_WORKLIST_STEPS", 2)
    async with modality(folder) as requestor:
        rows, _, end = await find(requestor, step())
    assert (rows, end.status) == ([], 0xA700)
    assert str(folder) not in end.comment


async def test_a_value_too_long_for_its_element_is_cut_if_it_is_prose_or_else_empty(
    folder: Path,
) -> None:
    history = {"AdditionalPatientHistory": "x" * 70_000, "PregnancyStatus": ["4"] * 40_000}
    (folder / "day.json").write_text(json.dumps(ANNA | history), encoding="utf-8")
    async with modality(folder) as requestor:
        rows, _, end = await find(requestor, step() | {0x0010_21B0: (), 0x0010_21C0: ()})
    assert (patients_and_modalities(rows), end.status) == (["17 CT", "17 MR"], 0)
    assert (len(rows[0][0x0010_21B0][0]), rows[0][0x0010_21C0]) == (10_240, ())


async def test_a_hanging_network_share_blocks_no_other_threads(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs = threading.Event()

    def hang(_: Path) -> Iterator[Path]:
        hangs.wait(60)
        return iter(())

    monkeypatch.setattr(modality_worklist, "SEARCH_S", 0.1)
    monkeypatch.setattr(modality_worklist, "SEARCH_THREADS", trio.CapacityLimiter(1))
    before = trio.to_thread.current_default_thread_limiter().borrowed_tokens
    try:
        with trio.fail_after(30):
            async with modality(folder) as requestor:
                with monkeypatch.context() as patch:
                    patch.setattr(Path, "iterdir", hang)
                    for _ in range(3):  # the later ones wait for the first one's thread
                        rows, _, end = await find(requestor, step())
                        assert (rows, end.status) == ([], 0xA700)
                        assert str(folder) not in end.comment
                now = trio.to_thread.current_default_thread_limiter().borrowed_tokens
                assert now == before
    finally:
        hangs.set()


async def test_a_worklist_query_can_be_cancelled(folder: Path) -> None:
    many = [replace_id(ANNA, n) for n in range(500)]
    (folder / "day.json").write_text(json.dumps(many), encoding="utf-8")
    async with modality(folder) as requestor:
        rows, _, end = await find(requestor, step(), cancel=True)
        assert end.status == 0xFE00
        assert len(rows) < 1000


def replace_id(tree: dict[str, object], number: int) -> dict[str, object]:
    return tree | {"PatientID": str(number)}


def write_dump(dump: Path, file: Path) -> Path:
    """Convert one of DCMTK's dumps to a data set."""
    subprocess.run([tool("dump2dcm"), "-q", dump, file], check=True)
    return file


async def wait_for_port(port: int) -> None:
    with trio.fail_after(30):
        while True:
            try:
                await (await trio.open_tcp_stream("127.0.0.1", port)).aclose()
            except OSError:
                await trio.sleep(0.02)
            else:
                return


async def findscu_rows(server: RunningServer, question: Path, folder: Path) -> list[str]:
    """The values of the matches that findscu receives."""
    for old in folder.glob("rsp*.dcm"):
        old.unlink()
    with trio.fail_after(60):
        await trio.run_process(
            [tool("findscu"), "-W", "-X", "-aec", "OFFIS", "127.0.0.1", str(server.port), question],
            cwd=folder,
        )
    rows = []
    for file in folder.glob("rsp*.dcm"):
        row = pydicom.dcmread(file)
        if "SpecificCharacterSet" in row:
            del row.SpecificCharacterSet
        # For missing sequences this node returns empty ones, and wlmscpfs none.
        rows.append("\n".join(str(element) for element in row if element.value))
    return sorted(rows)


@pytest.mark.expensive
async def test_matches_equal_those_of_wlmscpfs(tmp_path: Path) -> None:
    """With the examples of DCMTK."""
    dumps = sorted((EXAMPLES / "wlistdb" / "OFFIS").glob("*.dump"))
    questions = sorted((EXAMPLES / "wlistqry").glob("*.dump"))
    if not dumps or not questions:
        pytest.skip("DCMTK's examples are not installed")
    folder = tmp_path / "lists"
    (folder / "OFFIS").mkdir(parents=True)
    (folder / "OFFIS" / "lockfile").touch()
    for dump in dumps:
        write_dump(dump, folder / "OFFIS" / f"{dump.stem}.wl")
    (port,) = free_ports(1)
    wlmscpfs = await trio.lowlevel.open_process(
        [tool("wlmscpfs"), "-dfp", str(folder), str(port)],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    )  # fmt: skip
    try:
        await wait_for_port(port)
        async with running_server(FakeNodeService(), "OFFIS", worklist=folder) as server:
            reference = replace(server, port=port)
            for number, question in enumerate(questions):
                identifier = write_dump(question, tmp_path / f"{number}.dcm")
                answers = [await findscu_rows(d, identifier, tmp_path) for d in (server, reference)]
                assert answers[0] == answers[1], question.name
    finally:
        wlmscpfs.kill()
        with trio.move_on_after(10, shield=True):
            await wlmscpfs.wait()
