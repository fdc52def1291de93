"""Logs events with fields to standard error, without patient data.

Code does not log patient data. As a safeguard, `blank_patients` replaces it in each event.
"""

import json
import logging
import re
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from contextlib import contextmanager, suppress
from typing import Any, TextIO, cast

import structlog

from meshpacs.common.logger import log
from meshpacs.common.structs import SECRET, field_values, marked_fields
from meshpacs.node.core.config import LogFormat, LogLevel
from meshpacs.node.core.home import typable
from meshpacs.node.core.recent_events import keep_recent

BLANK = "(blanked)"

PATIENT_KEYWORDS = (
    "PatientName", "PatientID", "IssuerOfPatientID", "OtherPatientIDs", "OtherPatientIDsSequence",
    "OtherPatientNames", "PatientBirthName", "PatientMotherBirthName", "PatientBirthDate",
    "PatientBirthTime", "PatientSex", "PatientAge", "PatientSize", "PatientWeight",
    "PatientAddress", "PatientTelephoneNumbers", "PatientComments", "EthnicGroup", "Occupation",
    "MedicalRecordLocator", "AccessionNumber", "ReferringPhysicianName", "AdmissionID",
    "ResponsiblePerson", "MilitaryRank", "BranchOfService", "AdditionalPatientHistory",
)  # fmt: skip
"""Attributes that identify a patient, from PS3.15 table E.1-1."""

PATIENT_TAGS = frozenset({0x0008_0050, 0x0008_0090, 0x0038_0010})
"""Tags of these attributes outside group 0010, which is replaced as a whole."""

PATIENT_WORDS = frozenset(keyword.lower() for keyword in PATIENT_KEYWORDS) | frozenset(
    {"patient", "birthdate", "birthday", "identifier"}
)
"""Names of fields that are replaced, in lower case without underscores."""

RECORD_WORDS = frozenset(
    {"record", "records", "row", "rows", "query", "keys", "matches", "dataset"}
)
"""Names of fields that may contain only a count or a hexadecimal id."""

HEXADECIMAL = re.compile(r"[0-9a-f]{1,64}")

DEPTH = 4
"""Levels of nested mappings and lists that are checked; deeper ones are replaced."""

Event = MutableMapping[str, Any]


def blank_patients(_logger: object, _method: str, event: Event) -> Event:
    """Replace patient data in an event, also inside records. A structlog processor."""
    return {key: _blanked(key, value, DEPTH) for key, value in event.items()}


def _blanked(key: object, value: object, depth: int) -> object:
    if _is_patient_tag(key):
        return BLANK
    if isinstance(value, bool | int | float) or value is None:
        return value
    word = key.replace("_", "").lower() if isinstance(key, str) else ""
    if word in PATIENT_WORDS:
        return BLANK
    if word in RECORD_WORDS and not (isinstance(value, str) and HEXADECIMAL.fullmatch(value)):
        return BLANK
    if isinstance(value, str | bytes):
        return value
    if depth == 0:
        return BLANK
    if isinstance(value, Mapping):
        return {k: _blanked(k, v, depth - 1) for k, v in value.items()}
    if (fields := field_values(value)) is not None:
        cls: type = type(value)
        return _blanked("", fields | dict.fromkeys(marked_fields(cls, SECRET), BLANK), depth)
    if isinstance(value, Iterable) and not isinstance(value, type):
        return [_blanked("", item, depth - 1) for item in value]
    return value


def _is_patient_tag(key: object) -> bool:
    if isinstance(key, str):
        text = key.strip("()").replace(",", "")
        try:
            key = int(text, 16) if len(text) == 8 else None
        except ValueError:
            return False
    return isinstance(key, int) and (key >> 16 == 0x0010 or key in PATIENT_TAGS)


def _as_text(_logger: object, _method: str, event: Event) -> Event:
    """Write ids in hexadecimal, and values of other types with `str`."""
    return {key: _text(value) for key, value in event.items()}


def _text(value: object) -> object:
    match value:
        case bytes():
            return value.hex()
        case None | bool() | int() | float() | str():
            return value
        case Mapping():
            return {str(key): _text(item) for key, item in value.items()}
        case list() | tuple():
            return [_text(item) for item in value]
        case _:
            return str(value)


def _typable_hints(_logger: object, _method: str, event: Event) -> Event:
    """Add `--home` to the commands in remedies, if the node needs it."""
    if isinstance(remedy := event.get("mend"), str):
        event["mend"] = typable(remedy)
    return event


_files: list[Callable[[bytes], None]] = []


@contextmanager
def only_warnings_shown(write: Callable[[bytes], None]) -> Iterator[None]:
    """Pass every event to `write` as a line of JSON, and show only warnings and errors."""
    _files.append(write)
    try:
        yield
    finally:
        _files.remove(write)


def _to_files(logger: Any, method: str, event: Event) -> Event:
    for write in _files:
        fields = _as_text(
            logger, method, structlog.processors.format_exc_info(logger, method, {**event})
        )
        write(f"{json.dumps(fields, ensure_ascii=False)}\n".encode(errors="replace"))
    if _files and event["level"] in ("debug", "info"):
        raise structlog.DropEvent
    return event


def set_up_logs(level: LogLevel, form: LogFormat, stream: TextIO | None = None) -> None:
    """Send the events of structlog and of libraries to standard error.

    Call it again when the configuration changes.
    """
    out = stream or sys.stderr
    number = logging.getLevelNamesMapping()[level.upper()]
    console = form == "console" or (form == "auto" and out.isatty())
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        blank_patients,
        _typable_hints,
        keep_recent,
        _to_files,
    ]
    # Tracebacks without values of variables, which may be patient data.
    rendering: list[structlog.typing.Processor] = (
        [
            _keep_exceptions(_as_text),
            structlog.dev.ConsoleRenderer(
                colors=out.isatty(), exception_formatter=structlog.dev.plain_traceback
            ),
        ]
        if console
        else [
            structlog.processors.format_exc_info,
            _as_text,
            structlog.processors.JSONRenderer(sort_keys=False, ensure_ascii=False),
        ]
    )
    structlog.configure(
        processors=[*shared, *rendering],
        wrapper_class=structlog.make_filtering_bound_logger(number),
        logger_factory=structlog.PrintLoggerFactory(cast("TextIO", _Unfailing(out))),
        cache_logger_on_first_use=False,  # so that a changed level reaches loggers made before
    )
    _catch_standard_logging(number)


class _Unfailing:
    """A stream that drops lines if the disk is full or the pipe closed, and never fails."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        with suppress(OSError):
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with suppress(OSError):
            self._stream.flush()


def _keep_exceptions(processor: structlog.typing.Processor) -> structlog.typing.Processor:
    """Hide `exc_info` from a processor, since the console renderer formats it."""

    def wrapped(logger: Any, method: str, event: Event) -> Event:
        exception = event.pop("exc_info", None)
        changed = processor(logger, method, event)
        assert isinstance(changed, dict)
        if exception is not None:
            changed["exc_info"] = exception
        return changed

    return wrapped


class _ToStructlog(logging.Handler):
    """Passes log records of libraries to structlog, so that all lines have the same format."""

    def emit(self, record: logging.LogRecord) -> None:
        log.log(record.levelno, "library", logger=record.name, message=record.getMessage())


def _catch_standard_logging(level: int) -> None:
    root = logging.getLogger()
    for old in [handler for handler in root.handlers if isinstance(handler, _ToStructlog)]:
        root.removeHandler(old)
    root.addHandler(_ToStructlog())
    # Libraries log more than an operator needs, and pydicom's messages quote data elements.
    root.setLevel(max(level, logging.WARNING))
    logging.getLogger("pydicom").setLevel(logging.CRITICAL)


def log_warnings_without_text() -> None:
    """Log where Python warnings occur, but not their text, which may quote a data element."""

    def show(
        message: Warning | str,
        category: type[Warning],
        filename: str,
        lineno: int,
        file: TextIO | None = None,
        line: str | None = None,
    ) -> None:
        del message, file, line
        log.warning("python_warning", category=category.__name__, file=filename, line=lineno)

    warnings.showwarning = show
