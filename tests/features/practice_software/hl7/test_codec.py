"""Text stays text, in every character set and with any delimiters."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.features.practice_software.hl7.codec import build, parse
from meshpacs.features.practice_software.hl7.mllp import Frame, FrameReader, framed
from tests.features.practice_software.hl7.messages import message


@pytest.mark.parametrize(
    ("name", "declared", "default", "codec"),
    [
        ("Müller", "8859/1", "", "latin-1"),
        ("Müller", "UNICODE UTF-8", "8859/2", "utf-8"),
        ("Müller", "", "", "latin-1"),
        ("Müller", "", "", "utf-8-sig"),
        ("Müller", "8859/1", "", "utf-8"),
        ("Müller", "ASCII", "", "latin-1"),
        ("Dvořák", "", "iso-8859-2", "iso8859-2"),
        ("許功", "BIG-5", "", "big5"),
    ],
)
def test_a_name_arrives_in_any_character_set(name, declared, default, codec):
    data = message("ADT^A08", f"PID|||1||{name}^A", charset=declared).encode(codec)
    assert parse(data, default).first("PID").text(5) == name


@pytest.mark.parametrize("end", ["\r", "\n", "\r\n", "\r\r\n"])
def test_other_delimiters_and_line_ends_are_read(end):
    text = end.join(["MSH#*+!$#PVS", "PID###1+2***A$B##a|b!F!c*d", "PV1", "ZDS#1", ""])
    pid = parse(text.encode()).first("PID")
    assert (pid.text(3, 4, 2, repetition=2), pid.text(5), pid.text(5, 2)) == ("B", "a|b#c", "d")


@pytest.mark.parametrize(
    ("sent", "meant"),
    [
        (r"M\XC3\\XBC\ller", "Müller"),
        (r"M\XFC\ller", "Müller"),
        (r"a\.br\\H\b\N\\.sp999999999\c", "a\nb\nc"),
        (r"C:\temp\E\ & 2^3", r"C:\temp\ & 2^3"),
        ("one\ntwo", "one\ntwo"),
    ],
)
def test_escapes_are_resolved_and_stray_delimiters_stay(sent, meant):
    assert parse(message("ORU", f"NTE|||{sent}").encode()).first("NTE").repetitions(3) == [meant]


@given(st.text('|^~\\&\n\x0b\x1c"<ü.brXF0'))
def test_any_text_is_read_as_it_was_written(text):
    names = {"sender": ("", ""), "receiver": ("", ""), "control_id": "1"}
    data = build(["ORU"], [("NTE", {3: text, 4: "end"})], now=datetime.now(UTC), **names)
    (frame,) = FrameReader().feed(framed(data))
    _, note = parse(frame.data).segments
    assert (note.repetitions(3), note.text(4)) == ([text], "end")


def test_frames_are_found_however_the_stream_is_cut():
    stream = framed(b"one") + b"\n\x1c" + framed(b"two")
    for cut in range(len(stream)):
        reader = FrameReader()
        found = reader.feed(stream[:cut]) + reader.feed(stream[cut:])
        assert found == [Frame(b"one"), Frame(b"two")]
