"""The process that decodes and renders images: `python -m meshpacs.transcoding.worker`.

Decoders are large C and C++ libraries that parse files of unknown origin. They run here and not in
the node, so that a harmful file can at worst end this process. The process also limits itself,
because the node may have been killed: an alarm limits the time of each job, the job's size limits
the memory, and the system ends this process first when memory runs out. After all imports it can
open no file and no connection. Where a system lacks one of these limits (Windows lacks all), the
node's timeout remains.

Each job on standard input is a `HEAD`, a `Job` as JSON and a data set; each answer on standard
output is an `ANSWER` header and the result or an error message. Output that libraries print is
discarded.
"""

import contextlib
import gc
import os
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from meshpacs.common import limits
from meshpacs.common.c_library import tune_allocator
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import DECODER_IDLE_S
from meshpacs.dataset.character_sets import ESCAPES
from meshpacs.transcoding import transfer_syntax
from meshpacs.transcoding.jobs import Decoding, FrameDecoding, Job, Photo
from meshpacs.transcoding.transfer_syntax import decode

HEAD = struct.Struct("<IQ")
"""Length of the job and of the data set."""

ANSWER = struct.Struct("<?Q")
"""Whether the job succeeded, and the length of the result or error message that follows."""

ANSWER_BUFFER_BYTES = 256 * 1024
"""The size of the output buffer.

The picture of a slice is written together with its `ANSWER` header, so that it wakes the node only
once.
"""

ALARM_DELAY_S = 10
"""Time between the node's timeout and the alarm, so that normally the node ends the process."""

NICE = 5
"""The niceness of this process: a lower priority than the node's."""

LATE_IMPORTS = (
    "meshpacs.transcoding.decoder_plugin",
    "pydicom.encaps",
    "pydicom.filereader",
)
"""Modules that would otherwise be imported during the first job."""

RENDERING = (
    "meshpacs.transcoding.rendering.image_formats",
    "meshpacs.transcoding.rendering.photos",
    "numpy.ma",  # for `numpy.unique` and `numpy.quantile`
)
"""Modules that the first rendering would import, if Pillow is installed."""

Decode = Callable[[bytes, str, str, transfer_syntax.CheckSize], bytes | bytearray]

Run = Callable[[Any, bytes, transfer_syntax.CheckSize], bytes | bytearray]
"""Does a job with its data, and returns the answer."""

MemoryMeter = Callable[[], int | None]
"""Returns the size of this process's memory in bytes, or None if the system does not tell."""


def job_header(job: msgspec.Struct, size_bytes: int) -> bytes:
    """The header before the data set of a job, which has this size."""
    encoded = msgspec.json.encode(job)
    return HEAD.pack(len(encoded), size_bytes) + encoded


def serve(decode: Decode = decode) -> None:
    """Run decoding and rendering jobs until the input ends."""

    def run(job: Job, data: bytes, check: transfer_syntax.CheckSize) -> bytes | bytearray:
        if isinstance(job, Decoding):
            return decode(data, job.source, job.target, check)
        if isinstance(job, FrameDecoding):
            return transfer_syntax.decode_frame(data, job.source, check)
        if isinstance(job, Photo):
            from meshpacs.transcoding.rendering.photos import convert_photo

            return convert_photo(data, job, check)
        from meshpacs.transcoding.rendering.image_formats import render

        return render(data, job, check)

    serve_jobs(Job, run, RENDERING if transfer_syntax.can_render() else ())


def serve_jobs(
    job_type: Any,
    run: Run,
    imports: Sequence[str],
    *,
    reads_data_sets: bool = True,
    opens_connections: bool = False,
    idle_s: float = DECODER_IDLE_S,
) -> None:
    """Do jobs until standard input ends, or no job has come for `idle_s`.

    `imports` are the modules that `run` would import late. Only a process that `reads_data_sets`
    loads the decoders. One that `opens_connections` can open files, too.
    """
    tune_allocator()
    jobs = sys.stdin.buffer
    answers = os.fdopen(os.dup(1), "wb", ANSWER_BUFFER_BYTES)
    null = os.open(os.devnull, os.O_WRONLY)
    for stream in (1, 2):
        os.dup2(null, stream)
    memory = _prepare(imports, reads_data_sets=reads_data_sets, opens_connections=opens_connections)
    while _wait_for_job(jobs, idle_s) and (head := jobs.read(HEAD.size)):
        length, size = HEAD.unpack(head)
        job = msgspec.json.decode(jobs.read(length), type=job_type)
        _limit_memory(memory, size)
        with _time_limit():
            succeeded, data = _run(run, memory, job, jobs.read(size))
        answers.write(ANSWER.pack(succeeded, len(data)))
        answers.write(data)
        answers.flush()


def _run(run: Run, memory: MemoryMeter, job: object, data: bytes) -> tuple[bool, bytes | bytearray]:
    """Do a job. Returns whether that succeeded, and the result or an error message."""

    def check(size_bytes: int) -> None:
        transfer_syntax.check_size(size_bytes)
        _limit_memory(memory, size_bytes)

    try:
        return True, run(job, data, check)
    except LocalFault as fault:
        message = str(fault)
    except MemoryError:
        message = "Decoding its pixels takes more memory than their size allows."
    return False, message.encode()[: limits.MAX_DECODER_ERROR_BYTES]


# ---------------------------------------------------------------- limits of this process


def _prepare(
    imports: Sequence[str], *, reads_data_sets: bool, opens_connections: bool
) -> MemoryMeter:
    """Import everything, then limit what this process may open, and lower its priority."""
    import codecs
    import importlib

    decoders = (
        (*LATE_IMPORTS, *transfer_syntax.MODULES)
        if transfer_syntax.installed() and reads_data_sets
        else ()
    )
    for name in ("select", "signal", *decoders, *imports):
        importlib.import_module(name)
    gc.freeze()  # or the collector would scan all modules again and again
    if reads_data_sets:
        from pydicom.charset import python_encoding

        for encoding in {*python_encoding.values(), *(codec for codec, _ in ESCAPES.values())}:
            codecs.lookup(encoding)
    with contextlib.suppress(OSError, AttributeError):
        os.nice(NICE)
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")
    memory = _memory_meter()
    with contextlib.suppress(ImportError, ValueError, OSError):
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # a core dump would have a patient's image
        if not opens_connections:
            resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))  # no further file or connection
    return memory


def _memory_meter() -> MemoryMeter:
    try:
        import resource

        page_bytes = resource.getpagesize()
        statm = os.open("/proc/self/statm", os.O_RDONLY)
    except (ImportError, OSError):
        return lambda: None
    return lambda: int(os.pread(statm, 64, 0).split()[0]) * page_bytes


def _limit_memory(memory: MemoryMeter, size_bytes: int) -> None:
    """Allow this process to allocate a few times `size_bytes` from here on."""
    with contextlib.suppress(ImportError, ValueError, OSError):
        import resource

        used = memory()
        if used is None:
            return
        limit = used + limits.DECODER_EXTRA_BYTES + limits.DECODER_PIXEL_COPIES * size_bytes
        _, hard = resource.getrlimit(resource.RLIMIT_AS)
        resource.setrlimit(resource.RLIMIT_AS, (limit, hard))


@contextlib.contextmanager
def _time_limit() -> Iterator[None]:
    """End this process if a job takes longer than the node waits, in case the node is gone."""
    import signal

    alarm: Callable[[int], int] | None = getattr(signal, "alarm", None)
    if alarm is None:
        yield
        return
    alarm(limits.DECODE_TIMEOUT_S + ALARM_DELAY_S)
    try:
        yield
    finally:
        alarm(0)


def _wait_for_job(jobs: BinaryIO, idle_s: float) -> bool:
    """Wait for the next job or the end of input. False after `idle_s`."""
    import select

    try:
        ready, _, _ = select.select([jobs], [], [], idle_s)
    except (OSError, ValueError):  # Windows cannot wait for a pipe
        return True
    return bool(ready)


if __name__ == "__main__":
    serve()
