"""Data sets in the DICOM JSON model are read within limits."""

import pytest

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_SEQUENCE_DEPTH
from meshpacs.json_xml.json_reader import Json, read_json


def nested(depth: int) -> Json:
    return {"00081032": {"vr": "SQ", "Value": [nested(depth - 1)]}} if depth else {}


def test_sequences_may_nest_up_to_the_limit() -> None:
    assert read_json(nested(MAX_SEQUENCE_DEPTH))
    with pytest.raises(Refused) as caught:
        read_json(nested(MAX_SEQUENCE_DEPTH + 1))
    assert caught.value.reason is Reason.TOO_DEEP
