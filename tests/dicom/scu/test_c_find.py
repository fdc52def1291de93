"""C-FIND as SCU, and random queries at all levels compared with what pydicom reads."""

import io
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pydicom
import pytest
import trio
from pydicom.dataset import Dataset

from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    UNIQUE_KEYS,
    Level,
    attribute_by_keyword,
)
from meshpacs.dataset.uids import LITTLE_ENDIAN_SYNTAXES, PATIENT_ROOT_FIND, STUDY_ROOT_FIND
from meshpacs.dicom.scu import c_find as module
from meshpacs.dicom.scu.c_find import ask
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, open_association
from tests.dicom.running_server import RunningServer, run_dcmtk, running_server
from tests.dicom.scp.test_c_find import find
from tests.node.clinics import clinics
from tests.query.random_queries import (
    COUNTS,
    Known,
    Question,
    Questions,
    difference,
    issuer_of,
    made,
    read_answer,
    tags,
    words,
)

SEED = 4
QUESTIONS = 300
OVER_FIVE = 60
BY_FINDSCU = 40
"""DCMTK sends a third of the queries to five nodes. `scripts/campaign questions` sends 500."""


@asynccontextmanager
async def clinic_servers(
    folder: Path, known: Sequence[Known], count: int
) -> AsyncIterator[tuple[RunningServer, ...]]:
    """Run nodes with their instances; their DICOM servers."""
    async with clinics(folder, known, count) as nodes, AsyncExitStack() as stack:
        yield tuple(
            [
                await stack.enter_async_context(running_server(node.service, issuer=issuer_of(n)))
                for n, node in enumerate(nodes)
            ]
        )


async def find_rows(requestor: Requestor, asked: Question) -> list[tuple[str, tuple[int, ...]]]:
    root = PATIENT_ROOT_FIND if asked.level is Level.PATIENT else STUDY_ROOT_FIND
    rows, _, end = await find(requestor, asked.level, tags(asked), root=root)
    assert (end.status, end.comment) == (0, ""), str(asked)
    found = []
    for row in rows:
        name = str(row[UNIQUE_KEYS[asked.level]][0])
        if asked.level is Level.PATIENT:
            name += f" {row[ISSUER_OF_PATIENT_ID][0]}"
        counted = [attribute_by_keyword(keyword) for keyword in COUNTS[asked.level]]
        found.append((name, tuple(int(str(row[a.tag][0])) for a in counted if a is not None)))
    return found


@pytest.mark.expensive
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("count", "questions"), [(1, QUESTIONS), pytest.param(5, OVER_FIVE, marks=pytest.mark.slow)]
)
async def test_random_queries_match_as_pydicom_reads_the_files(
    tmp_path: Path, count: int, questions: int
) -> None:
    known = tuple(made(SEED, 3 * count + 3, count))
    asking = Questions(SEED, known, count)
    async with clinic_servers(tmp_path, known, count) as servers:
        for server in servers:
            n = servers.index(server)
            async with server.associate() as requestor:
                for number in range(questions):
                    asked = asking.question(number)
                    if asked.asker != n:
                        continue
                    if count > 1 and number % 3 == 0:
                        output = await run_dcmtk("findscu", server, *words(asked))
                        rows = read_answer(asked.level, output)
                    else:
                        rows = await find_rows(requestor, asked)
                    assert difference(asked, rows) == "", f"seed {SEED}, question {number}"


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_random_queries_of_findscu_match_as_pydicom_reads_the_files(tmp_path: Path) -> None:
    known = tuple(made(SEED, 6, 1))
    asking = Questions(SEED, known, 1)
    async with clinic_servers(tmp_path, known, 1) as (server,):
        for number in range(1000, 1000 + BY_FINDSCU):
            asked = asking.question(number)
            rows = read_answer(asked.level, await run_dcmtk("findscu", server, *words(asked)))
            assert difference(asked, rows) == "", f"seed {SEED}, question {number}"


@pytest.mark.expensive
def test_random_queries_have_enough_matches() -> None:
    known = tuple(made(SEED, 15, 5))
    asking = Questions(SEED, known, 5)
    answers = [len(asking.question(number).right) for number in range(QUESTIONS)]
    assert sum(1 for count in answers if count == 0) < QUESTIONS // 3
    assert sum(1 for count in answers if count > 1) > QUESTIONS // 5
    assert sum(1 for one in known if one.imported) > 10
    assert sum(1 for one in known if one.fetched) > 10
    assert pydicom.dcmread(io.BytesIO(known[0].file)).PatientName == known[0].truth.PatientName


# ---------------------------------------------------------------- C-FIND as SCU


async def test_an_archive_that_ignores_a_cancel_is_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from pynetdicom import AE, evt

    ended = threading.Event()

    def rows(_: evt.Event) -> Iterator[tuple[int, Dataset]]:
        row = Dataset()
        row.PatientID = "7"
        while not ended.is_set():
            yield 0xFF00, row
        yield 0x0000, row

    monkeypatch.setattr(module, "CANCEL_S", 0.1)
    ae = AE("MESHPACS")
    ae.add_supported_context(STUDY_ROOT_FIND)
    server = ae.start_server(("127.0.0.1", 0), block=False, evt_handlers=[(evt.EVT_C_FIND, rows)])
    assert server is not None
    assert server.socket is not None
    try:
        with trio.fail_after(30):
            async with open_association(
                AeEndpoint("127.0.0.1", server.socket.getsockname()[1], "MESHPACS", "TEST"),
                (STUDY_ROOT_FIND, LITTLE_ENDIAN_SYNTAXES),
            ) as requestor:
                found = await ask(requestor, STUDY_ROOT_FIND, Level.STUDY, (), limit=3)
                ended.set()
    finally:
        ended.set()
        server.shutdown()
        server.server_close()
    assert (len(found.rows), found.status, found.cut) == (3, 0xFF00, True)
