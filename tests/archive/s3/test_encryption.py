"""Objects and their names say nothing, and any change is noticed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.archive.s3.encryption import (
    OVERHEAD,
    SEGMENT_BYTES,
    BucketKey,
    ObjectId,
    Segment,
    file_size,
    segment_count,
)
from meshpacs.common.errors import LocalFault

KEY, OTHER = BucketKey(bytes(range(32))), BucketKey(bytes(32))
IMAGE = ObjectId(b"r" * 32, "1.2.840.10008.1.2.1")


@pytest.mark.expensive
@given(st.binary(min_size=32, max_size=32), st.from_regex(r"[0-9.]{1,64}", fullmatch=True))
def test_only_the_key_reads_a_name(root, syntax):
    name = KEY.name(ObjectId(root, syntax))
    assert (KEY.content(name), OTHER.content(name)) == ((root, syntax), None)
    assert len(name) == (128 if len(syntax) <= 32 else 180)


@pytest.mark.parametrize("name", ["archive.id", "probe-12", "", "a" * 128, "ü"])
def test_other_objects_are_no_contents(name):
    assert KEY.content(name) is None


def test_a_segment_is_bound_to_its_bytes_object_place_and_size():
    segment = Segment(b"Muster^Anna", 11, fetched=True)
    sealed = KEY.seal(IMAGE, 0, segment)
    assert b"Muster" not in sealed
    assert KEY.unseal(IMAGE, 0, sealed, len(sealed)) == segment
    changed = [
        sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :] for at in range(len(sealed))
    ]
    assert not any(KEY.unseal(IMAGE, 0, each, len(sealed)) for each in (*changed, sealed[:5], b""))
    assert not KEY.unseal(IMAGE._replace(root=b"s" * 32), 0, sealed, len(sealed))
    assert not KEY.unseal(IMAGE, 1, sealed, len(sealed))
    assert not KEY.unseal(IMAGE, 0, sealed, len(sealed) + 1)
    assert not OTHER.unseal(IMAGE, 0, sealed, len(sealed))


@given(st.integers(0, 3), st.integers(-40, 40))
def test_the_size_of_an_object_gives_that_of_its_file(segments, more):
    size = max(1, segments * SEGMENT_BYTES + more)
    assert file_size(size + segment_count(size) * OVERHEAD) == size


def test_a_key_is_read_as_people_type_it_and_mistakes_are_noticed():
    typed = " " + KEY.text.lower().replace("-", " ").replace("o", "0").replace("i", "1") + "\n"
    assert BucketKey.parse(typed).fingerprint == KEY.fingerprint
    for wrong in ("", "ü", KEY.text[:-5], "Z" + KEY.text[1:]):
        with pytest.raises(LocalFault, match="not a backup key"):
            BucketKey.parse(wrong)
