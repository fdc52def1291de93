"""Log lines never contain patient data, and writing them never fails."""

import errno
import io
import json
import logging
import warnings
from dataclasses import dataclass

import pytest
import structlog

from meshpacs.node.core.logs import (
    BLANK,
    blank_patients,
    log_warnings_without_text,
    only_warnings_shown,
    set_up_logs,
)

SECRET = "Yamada"


class Screen(io.StringIO):
    def isatty(self):
        return True


@dataclass
class Patient:
    patient_id: str
    hops: int


@pytest.mark.parametrize(
    "fields",
    [
        {"patient_name": SECRET},
        {"PatientName": SECRET},
        {"patient": SECRET},
        {"birth_date": SECRET},
        {"accession_number": SECRET},
        {"record": {1: SECRET}},
        {"row": SECRET},
        {"query": [SECRET]},
        {"matches": (SECRET,)},
        {"facts": {"0010,0010": SECRET}},
        {"facts": {"(0010,0020)": SECRET}},
        {"facts": {"00080050": SECRET}},
        {"facts": {0x0010_0010: (SECRET,)}},
        {"facts": {0x0010_0020: 47110815}},  # more digits than the time stamp has in a row
        {"facts": [{"PatientID": SECRET}]},
        {"who": Patient(SECRET, 3)},
        {"deep": [[[[[SECRET]]]]]},
    ],
)
@pytest.mark.parametrize("form", ["json", "console"])
def test_patient_data_is_replaced_at_every_level_of_an_event(form, fields):
    stream = io.StringIO()
    set_up_logs("info", form, stream)
    structlog.get_logger().info("stored", **fields)
    assert SECRET not in stream.getvalue()
    assert "47110815" not in stream.getvalue()
    assert BLANK in stream.getvalue()


def test_counts_ids_and_names_of_clinics_are_logged():
    event = {
        "event": "query_closed", "rows": 3, "query": "0a1b2c3d", "matches": 2, "name": "Nord",
        "peer": b"\x01", "complete": True, "cause": None, "addresses": ["[::1]:7117"],
        "ten": {"00zz0010": 1, "0020000D": "1.2"}, "kind": Patient,
    }  # fmt: skip
    assert blank_patients(None, "info", dict(event)) == event


def test_json_logs_have_one_object_for_each_line_and_hexadecimal_ids():
    stream = io.StringIO()
    set_up_logs("info", "auto", stream)
    log = structlog.get_logger()
    log.debug("quiet")
    log.info("linked", peer=b"\x0a\x0b", at=("x", 1), why=ValueError, by={b"\x01": 2})
    line = json.loads(stream.getvalue())
    assert line["event"] == "linked"
    assert line["peer"] == "0a0b"
    assert line["at"] == ["x", 1]
    assert line["timestamp"].endswith("Z")


@pytest.mark.parametrize("stream_type", [io.StringIO, Screen])
def test_a_traceback_shows_no_values_of_variables(stream_type):
    stream = stream_type()
    set_up_logs("info", "auto", stream)
    hidden = SECRET
    try:
        [0][len(hidden)]
    except IndexError:
        structlog.get_logger().exception("request_failed")
    assert "IndexError" in stream.getvalue()
    assert "Traceback" in stream.getvalue()
    assert SECRET not in stream.getvalue()


def test_a_changed_level_applies_to_existing_loggers():
    stream = io.StringIO()
    log = structlog.get_logger()
    set_up_logs("error", "json", stream)
    log.info("one")
    set_up_logs("debug", "json", stream)
    log.debug("two")
    assert [json.loads(line)["event"] for line in stream.getvalue().splitlines()] == ["two"]


def test_log_records_of_libraries_have_the_same_format_except_pydicom_which_is_silent():
    stream = io.StringIO()
    set_up_logs("debug", "json", stream)
    set_up_logs("debug", "json", stream)
    logging.getLogger("library.error").info("unheard")
    logging.getLogger("library.error").warning("a %s", "word")
    logging.getLogger("pydicom").error(SECRET)
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [(line["event"], line["message"]) for line in lines] == [("library", "a word")]


def test_python_warnings_are_logged_without_their_text():
    stream = io.StringIO()
    set_up_logs("info", "json", stream)
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        log_warnings_without_text()
        warnings.warn(f"Invalid value {SECRET}", UserWarning, stacklevel=1)
    line = json.loads(stream.getvalue())
    assert (line["event"], line["category"]) == ("python_warning", "UserWarning")
    assert SECRET not in stream.getvalue()


class Full(io.StringIO):
    """A log on a disk that is full for a while."""

    full = True

    def write(self, text):
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().write(text)

    def flush(self):
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("form", ["json", "console"])
def test_a_log_that_cannot_be_written_loses_lines_without_an_error(form):
    out = Full()
    set_up_logs("info", form, out)
    structlog.get_logger().info("lost")
    out.full = False
    structlog.get_logger().info("kept")
    assert "kept" in out.getvalue()
    assert "lost" not in out.getvalue()


def test_a_file_gets_all_events_while_only_warnings_are_shown():
    stream, lines, log = io.StringIO(), [], structlog.get_logger()
    with only_warnings_shown(lines.append):
        set_up_logs("info", "console", stream)  # as after a change of the settings
        log.info("link_up", peer=b"\1", patient=SECRET)
        log.warning("disk_full")
    log.info("stopped")
    assert [json.loads(line)["event"] for line in lines] == ["link_up", "disk_full"]
    assert SECRET.encode() not in lines[0]
    assert [each in stream.getvalue() for each in ("link_up", "disk_full", "stopped")] == [
        False,
        True,
        True,
    ]
