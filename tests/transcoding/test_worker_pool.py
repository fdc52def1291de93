"""Decoder processes: a harmful instance affects neither the node nor the next instance."""

import io
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pydicom
import pytest
import trio
import trio.testing

from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.instances import InstanceEntry, content_root
from meshpacs.common.limits import DECODE_TIMEOUT_S, MAX_DECODERS
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import (
    DECODABLE_SYNTAXES,
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    SYNTAX_KEYWORDS,
)
from meshpacs.transcoding import worker
from meshpacs.transcoding import worker_pool as transcoder
from meshpacs.transcoding.transfer_syntax import decode, installed
from meshpacs.transcoding.worker_pool import DecoderPool, Transcoder
from tests.transcoding.compressed_files import data_set, find

pytestmark = pytest.mark.skipif(not installed(), reason="pip install 'meshpacs[pixel]'")

HARMFUL = (sys.executable, str(Path(__file__).with_name("harmful_decoder.py")))
RLE = SYNTAX_KEYWORDS["RLELossless"]
TAIL = RLE.encode() + EXPLICIT_LITTLE.encode()


@asynccontextmanager
async def harmful_decoders(*arguments: str) -> AsyncIterator[DecoderPool]:
    """Decoders that do what `harmful_decoder.py` offers, closed afterwards."""
    async with closing(DecoderPool((*HARMFUL, *arguments), 60.0)) as decoders:
        yield decoders


@asynccontextmanager
async def closing(decoders: DecoderPool) -> AsyncIterator[DecoderPool]:
    try:
        yield decoders
    finally:
        with trio.CancelScope(shield=True):
            await decoders.close()
        assert not decoder_processes()


def decoder_processes() -> list[str]:
    """Ids of the decoder processes that this process has started and that still exist."""
    if not Path("/proc/self").exists():
        pytest.skip("needs /proc to find processes")
    children = Path(f"/proc/{os.getpid()}/task").glob("*/children")
    pids = [pid for path in children for pid in path.read_text().split()]
    return [pid for pid in pids if b"decoder" in Path(f"/proc/{pid}/cmdline").read_bytes()]


async def decode_word(decoders: DecoderPool, word: str) -> bytes:
    return bytes(await decoders.decode(word.encode(), RLE, EXPLICIT_LITTLE))


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("word", "fault", "why"),
    [
        ("crash", Unavailable, r"Decoding RLELossless ended its process \(signal 11\)"),
        ("exit", Unavailable, r"ended its process \(exit code 3\)"),
        ("leave", Unavailable, r"ended its process \(exit code 5\)"),
        ("explode", LocalFault, "more memory than their size allows"),
        ("refuse", LocalFault, "It is not what it says"),
    ],
)
async def test_the_next_instance_is_decoded_after_one_has_harmed_its_decoder(
    word: str, fault: type[MeshError], why: str
) -> None:
    async with harmful_decoders() as decoders:
        assert await decode_word(decoders, "before") == b"BEFORE" + TAIL
        for _ in range(2):
            with pytest.raises(fault, match=why):
                await decode_word(decoders, word)
        assert await decode_word(decoders, "after") == b"AFTER" + TAIL


@pytest.mark.expensive
async def test_a_decoder_that_hangs_is_ended_and_replaced() -> None:
    async with harmful_decoders() as decoders:
        assert await decode_word(decoders, "before") == b"BEFORE" + TAIL
        decoders._timeout_s = 0.1
        with pytest.raises(Unavailable, match="RLELossless was not decoded within"):
            await decode_word(decoders, "hang")
        assert not decoder_processes()
        decoders._timeout_s = 60
        assert await decode_word(decoders, "after") == b"AFTER" + TAIL


@pytest.mark.expensive
async def test_a_decoding_that_ends_after_its_pool_was_closed_leaves_no_process() -> None:
    async with harmful_decoders() as decoders:
        await decoders.close()
        assert await decode_word(decoders, "late") == b"LATE" + TAIL
        assert not decoder_processes()


@pytest.mark.expensive
async def test_a_cancelled_decoding_leaves_no_process() -> None:
    async with harmful_decoders() as decoders:
        await decode_word(decoders, "before")
        with trio.move_on_after(0.1):
            await decode_word(decoders, "hang")
        assert not decoder_processes()


async def test_nothing_is_imported_from_the_current_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be a medium of unknown origin."""
    monkeypatch.chdir(tmp_path)
    for name in ("imagecodecs", "numpy", "pydicom", "meshpacs"):
        (tmp_path / f"{name}.py").write_text(f"open({name!r}, 'w').close()")
    data = data_set(find("MR_small_RLE.dcm"))
    async with closing(DecoderPool()) as decoders:
        assert len(await decoders.decode(data, RLE, EXPLICIT_LITTLE)) > 2 * 64 * 64
    assert not [path.name for path in tmp_path.iterdir() if path.suffix != ".py"]


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such limit")
async def test_a_decoder_can_open_neither_file_nor_connection() -> None:
    async with harmful_decoders() as decoders:
        assert await decode_word(decoders, "open") == b"OPEN" + TAIL


@pytest.mark.parametrize(
    "name", ["MR_small_RLE.dcm", "MR_small_jpeg_ls_lossless.dcm", "MR_small_jp2klossless.dcm"]
)
@pytest.mark.parametrize("terms", ["ISO 2022 IR 6\\ISO 2022 IR 87", "ISO_IR 144", "GB18030"])
async def test_a_decoder_imports_everything_before_it_may_open_no_more_files(
    name: str, terms: str
) -> None:
    image = pydicom.dcmread(find(name))
    image.SpecificCharacterSet = terms.split("\\")
    image.PatientComments = {"ISO_IR 144": "Иванов", "GB18030": "王"}.get(terms, "山田")
    source, written = str(image.file_meta.TransferSyntaxUID), io.BytesIO()
    image.save_as(written)
    preface = read_file_meta(written.getvalue(), whole=True)
    assert preface is not None
    data = written.getvalue()[preface.offset :]
    async with closing(DecoderPool()) as decoders:
        found = await decoders.decode(data, source, IMPLICIT_LITTLE)
        assert bytes(found) == decode(data, source, IMPLICIT_LITTLE)


@pytest.mark.expensive
async def test_output_of_libraries_does_not_get_into_answers() -> None:
    async with harmful_decoders() as decoders:
        assert await decode_word(decoders, "print") == b"PRINT" + TAIL
        assert await decode_word(decoders, "after") == b"AFTER" + TAIL


async def test_an_answer_that_announces_too_many_bytes_ends_the_process() -> None:
    async with harmful_decoders("lie") as decoders:
        with pytest.raises(Unavailable, match="ended its process"):
            await decode_word(decoders, "x")


@pytest.mark.expensive
async def test_the_number_of_decoders_is_limited() -> None:
    async with harmful_decoders() as decoders:
        async with trio.open_nursery() as nursery:
            for number in range(3 * MAX_DECODERS):
                nursery.start_soon(decode_word, decoders, str(number))
        assert len(decoder_processes()) == MAX_DECODERS


@pytest.mark.expensive
async def test_a_decoder_that_has_ended_is_replaced() -> None:
    async with harmful_decoders() as decoders:
        await decode_word(decoders, "before")
        (process,) = decoders._idle
        process.kill()  # as if it had ended without work
        await process.wait()
        assert await decode_word(decoders, "after") == b"AFTER" + TAIL


@pytest.mark.expensive
async def test_simultaneous_jobs_succeed_after_all_decoders_have_ended() -> None:
    async def decode_at_once() -> None:
        async with trio.open_nursery() as nursery:
            for number in range(MAX_DECODERS):
                nursery.start_soon(decode_word, decoders, str(number))

    async with harmful_decoders() as decoders:
        await decode_at_once()
        ended = set(decoders._idle)
        for process in ended:
            process.kill()
            await process.wait()
        await decode_at_once()
        assert ended.isdisjoint(decoders._idle)


@pytest.mark.expensive
async def test_a_decoder_that_is_about_to_end_gets_no_job() -> None:
    async with harmful_decoders() as decoders:
        await decode_word(decoders, "before")
        (process,) = decoders._idle
        decoders._idle[process] -= worker.DECODER_IDLE_S - 1
        assert await decode_word(decoders, "after") == b"AFTER" + TAIL
        assert process.returncode is not None


async def test_an_instance_fails_if_no_process_can_be_started() -> None:
    decoders = DecoderPool(("/nowhere/at/all",))
    with pytest.raises(Unavailable, match="No process to decode it could be started: No such file"):
        await decode_word(decoders, "x")
    assert decoders._processes.borrowed_tokens == 0


@pytest.mark.expensive
async def test_a_decoder_limits_its_own_time() -> None:
    async with harmful_decoders() as decoders:
        assert (
            0
            < float((await decode_word(decoders, "clock"))[: -len(TAIL)])
            <= DECODE_TIMEOUT_S + worker.ALARM_DELAY_S
        )


def test_a_decoder_ends_without_work() -> None:
    end, begin = os.pipe()
    with open(end, "rb") as jobs, open(begin, "wb", buffering=0) as node:  # noqa: PTH123
        assert not worker._wait_for_job(jobs, 0.01)
        node.write(b"a job")
        assert worker._wait_for_job(jobs, 0.01)


async def test_the_real_decoder_decodes_and_reports_what_it_cannot() -> None:
    data = data_set(find("MR_small_RLE.dcm"))
    async with closing(DecoderPool()) as decoders:
        assert decoders.decodable == DECODABLE_SYNTAXES
        decoded = await decoders.decode(data, RLE, EXPLICIT_LITTLE)
        assert bytes(decoded) == decode(data, RLE, EXPLICIT_LITTLE)
        with pytest.raises(LocalFault, match="cannot be decoded: they are damaged"):
            await decoders.decode(data, SYNTAX_KEYWORDS["JPEG2000"], EXPLICIT_LITTLE)


async def test_without_the_extra_no_compressed_syntax_is_decodable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transcoder, "installed", lambda: False)
    assert DecoderPool().decodable == frozenset()


# ---------------------------------------------------------------- concurrent conversions


def entry(data: bytes, syntax: str) -> InstanceEntry:
    size = len(data)
    return InstanceEntry("1.2.3", "1.2", "1.2.4", "MR", syntax, size, content_root(size, b""))


async def test_a_large_conversion_counts_until_it_is_sent_and_a_small_one_does_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transcoder, "MAX_CONVERSIONS", 1)
    data = data_set(find("MR_small.dcm"))
    implicit, explicit = SYNTAX_KEYWORDS["ImplicitVRLittleEndian"], EXPLICIT_LITTLE
    rewriter = Transcoder(DecoderPool())
    one = entry(data, explicit)
    async with (
        rewriter.converted(one, implicit, lambda: data) as first,
        rewriter.converted(one, implicit, lambda: data) as second,
    ):
        assert first == second
    monkeypatch.setattr(transcoder, "UNCOUNTED_CONVERSION_BYTES", 0)
    converted = []

    async def another() -> None:
        async with rewriter.converted(one, implicit, lambda: data):
            converted.append(True)

    async with trio.open_nursery() as nursery, rewriter.converted(one, implicit, lambda: data):
        nursery.start_soon(another)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert not converted
    assert converted


async def test_an_instance_that_is_too_large_is_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transcoder, "MAX_CONVERTED_BYTES", 10)
    rewriter = Transcoder(DecoderPool())
    with pytest.raises(Unavailable, match="the transfer syntax, ExplicitVRLittleEndian"):
        async with rewriter.converted(entry(bytes(11), EXPLICIT_LITTLE), "1.2", bytes):
            pass
    assert rewriter._conversions.borrowed_tokens == 0


async def test_an_instance_that_could_not_be_decoded_is_remembered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transcoder, "FAILED_KEPT", 2)
    decoders = DecoderPool()
    decoders.decodable = frozenset({SYNTAX_KEYWORDS["JPEG2000"]})
    rewriter = Transcoder(decoders)

    async def fail(*_: object) -> bytearray:
        raise Unavailable("It cannot be decoded.")

    monkeypatch.setattr(decoders, "decode", fail)
    damaged = [entry(bytes(n), SYNTAX_KEYWORDS["JPEG2000"]) for n in range(3)]
    for one in damaged:
        with pytest.raises(Unavailable):
            async with rewriter.converted(one, EXPLICIT_LITTLE, bytes):
                pass
    assert [rewriter.has_failed(one) for one in damaged] == [False, True, True]
