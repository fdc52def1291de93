"""Writes a result as a record 6310, in the manner of the request that it answers."""

import textwrap
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TypeVar

import trio

from meshpacs.common import limits
from meshpacs.common.disk import read_file, remove_file, write_durably
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.phrases import phrase
from meshpacs.features.practice_software.gdt.records import (
    CHARSETS,
    Field,
    RecordType,
    writable,
    write_record,
)
from meshpacs.features.practice_software.model.charts import Filed
from meshpacs.features.practice_software.model.results import (
    Begin,
    OrderReference,
    Result,
    ResultRefused,
)
from meshpacs.node.core.config_file import ConfigFile

T = TypeVar("T")

REMOVE_S = 5.0
"""Seconds that an erasure waits for the folder."""

LINE_CHARACTERS = 60
"""The length of a text field."""


async def send_file(config: ConfigFile, result: Result, begin: Begin) -> bool:
    """Write a result into the folder. False if an unread file already has its name.

    A withdrawal removes the files, and raises `ResultRefused` if one has been read.
    """
    if result.withdraws is not None:
        if not await _in_folder(config, partial(_remove, result.order, result.withdraws)):
            raise ResultRefused(
                "The practice software has read a result that GDT cannot withdraw. Remove it from "
                "this patient's chart. Then dismiss this."
            )
        return True
    data = result_record(result)
    if (file := await _in_folder(config, partial(_file_for, result.order, data))) is None:
        return False
    if is_due := await begin(_digest_of(data)):
        await _in_folder(
            config, lambda _: None if file.exists() else write_durably(file, data, shared=True)
        )
    return is_due


async def remove_unread(config: ConfigFile, results: Collection[Filed]) -> None:
    """Remove the result files that the practice software has not read, if the folder answers."""
    with trio.move_on_after(REMOVE_S):
        for result in results if config.config.gdt_folder else ():
            await _in_folder(config, partial(_remove, result.order, [result.digest]))


async def _in_folder(config: ConfigFile, work: Callable[[Path], T]) -> T:
    folder = Path(config.config.gdt_results_folder or config.config.gdt_folder)
    try:
        return await trio.to_thread.run_sync(work, folder, abandon_on_cancel=True)
    except OSError as error:
        raise folder_fault(folder, error) from error


def folder_fault(folder: Path, error: OSError) -> Unavailable:
    return Unavailable(
        "The GDT folder {folder} cannot be used: {cause}.",
        "Check that it exists, and that the node's account may change its files.",
    ).format(folder=folder, cause=phrase(error.strerror or type(error).__name__))


def _names(order: OrderReference) -> list[str]:
    """The names that the files of an order's results can have."""
    file = Path(order.repeated("file"))
    is_counted = file.suffix[1:].isdigit()
    return [f"{file.stem}.{number:03}" for number in range(1, 1000)] if is_counted else [file.name]


def _file_for(order: OrderReference, data: bytes, folder: Path) -> Path | None:
    """The next free file, or the one that got this record just before a crash."""
    names = _names(order)
    present = {file.name.upper(): file for file in folder.iterdir()}
    last = max((at for at, name in enumerate(names) if name.upper() in present), default=-1)
    with suppress(FileNotFoundError):
        if last >= 0 and read_file(file := present[names[last].upper()]) == data:
            return file
    return folder / names[last + 1] if last + 1 < len(names) else None


def _remove(order: OrderReference, digests: Collection[str], folder: Path) -> bool:
    """Remove the files with these digests. False if one of them is not there any more."""
    names = {name.upper() for name in _names(order)}
    left = set(digests)
    for file in folder.iterdir():
        with suppress(FileNotFoundError):
            if file.name.upper() in names and (digest := _digest_of(read_file(file))) in digests:
                remove_file(file)
                left.discard(digest)
    return not left


def _digest_of(data: bytes) -> str:
    return sha256(data).hexdigest()


def result_record(result: Result) -> bytes:
    """Encode a result as a GDT record. Raises `ResultRefused` if GDT cannot hold the result."""
    order = result.order
    patient = result.patient
    code = next((code for code, name in CHARSETS.items() if name == order.repeated("charset")), "3")
    charset = CHARSETS[code]
    if writable(patient.number, charset) != patient.number:
        raise ResultRefused("The Patient ID has a character that the receiver cannot read.")
    family, given, *_ = f"{patient.patient_name.partition('=')[0]}^".split("^")
    fields = [
        (Field.RECEIVER, order.source.application),
        (Field.SENDER, order.repeated("device")),
        (Field.CHARSET, code),
        (Field.VERSION, "02.10"),
        (Field.PATIENT_ID, patient.number),
        (Field.FAMILY_NAME, family),
        (Field.GIVEN_NAME, given),
        (Field.BIRTH_DATE, _day_first(patient.birth_date)),
        (Field.SEX, {"M": "1", "F": "2"}.get(result.sex, "")),
        (Field.PROCEDURE, order.repeated("procedure", "ALLG00")),
        (Field.DATE, _day_first(result.date)),
        (Field.TIME, result.time),
        *((Field.TEST, test) for test in order.repeated("test").split(", ")),
    ]
    for text in _texts(result):
        lines = textwrap.wrap(writable(text, charset), LINE_CHARACTERS)
        fields += ((Field.FINDING, line) for line in lines)
    if result.link:
        fields += (Field.FILE_NUMBER, "000001"), (Field.FILE_FORMAT, "URL")
        fields += (Field.FILE_DESCRIPTION, "Bilder"), (Field.FILE_ADDRESS, result.link)
    data = write_record(RecordType.RESULT, fields, charset)
    if len(data) > limits.MAX_GDT_BYTES:
        raise ResultRefused("The report is too long for a GDT record.")
    return data


def _texts(result: Result) -> Iterator[str]:
    """The lines for the patient's chart, in German like all software that has GDT."""
    if not result.reports:
        yield ": ".join(filter(None, ("Bilder liegen vor", result.description)))
        return
    report = result.reports[-1]
    signed = datetime.fromtimestamp(report.signed_us / SECOND, UTC).astimezone()
    kind = "Nachtrag" if report.predecessor else "Befund"
    signer = ", ".join(filter(None, (report.signer, report.clinic)))
    yield f"{kind} vom {signed:%d.%m.%Y %H:%M}, {signer}:"
    yield from report.text.splitlines()
    if clinics := ", ".join(result.unheard):
        yield f"Keine Antwort von {clinics}. Dort kann es weitere Befunde oder Nachträge geben."


def _day_first(date: str) -> str:
    return date[6:] + date[4:6] + date[:4]
