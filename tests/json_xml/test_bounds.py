"""JSON and XML from outside are measured before they are parsed."""

import json

import pytest

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_PARSED_VALUES, MAX_SEQUENCE_DEPTH, MAX_STORED_METADATA_BYTES
from meshpacs.json_xml.bounds import check_json
from meshpacs.json_xml.xml_reader import read_xml


def nested_json(depth):
    name = b'"00100010":{"vr":"PN","Value":[{"Alphabetic":"A"}]}'
    return b"[{%b%b%b}]" % (b'"00411001":{"vr":"SQ","Value":[{' * depth, name, b"}]}" * depth)


def nested_xml(depth):
    opened = b'<DicomAttribute tag="00411001" vr="SQ"><Item number="1">' * depth
    return b"<NativeDicomModel>%b%b</NativeDicomModel>" % (
        opened, b"</Item></DicomAttribute>" * depth,
    )  # fmt: skip


@pytest.mark.parametrize(("read", "nested"), [(check_json, nested_json), (read_xml, nested_xml)])
def test_sequences_may_be_nested_as_deeply_as_in_a_file(read, nested):
    read(nested(MAX_SEQUENCE_DEPTH))
    for depth in (MAX_SEQUENCE_DEPTH + 1, 5_000):
        with pytest.raises(Refused) as refusal:
            read(nested(depth))
        assert refusal.value.reason is Reason.TOO_DEEP


def test_brackets_in_texts_are_no_nesting():
    check_json(json.dumps({"00204000": {"vr": "LT", "Value": ['\\"[{' * 500]}}).encode())


@pytest.mark.parametrize(
    ("read", "value"),
    [(check_json, b"{},"), (check_json, b"[],"), (check_json, b"0,"), (read_xml, b"<a/>")],
)
def test_too_many_values_are_refused_unparsed(read, value):
    with pytest.raises(Refused) as refusal:
        read(value * (MAX_PARSED_VALUES + 1))
    assert refusal.value.reason is Reason.TOO_LARGE


@pytest.mark.expensive
def test_ordinary_metadata_of_the_largest_size_is_accepted():
    attribute = b'"00080060":{"vr":"LO","Value":["generated text"]},'
    check_json(b"[{%b}]" % (attribute * (MAX_STORED_METADATA_BYTES // len(attribute)))[:-1])
