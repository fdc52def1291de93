"""Files are recognised with and without file meta information (PS3.10 7.1)."""

from io import BytesIO

import pytest
from pydicom import dcmread

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_FILE_META_BYTES, MAX_UID_CHARACTERS
from meshpacs.dataset.part10 import (
    MEDIA_DIRECTORY,
    FileMeta,
    check_syntax,
    check_uid,
    file_meta_of,
    make_file_meta,
    read_file_meta,
)
from meshpacs.dataset.uids import EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from tests.dataset.small_files import CT, dataset, element

FILE = bytes(128) + b"DICM"


def test_a_file_that_ends_within_an_element_of_its_meta_information_is_truncated() -> None:
    with pytest.raises(Refused) as refused:
        read_file_meta(FILE + b"\2\0\1\0OB\0\0", whole=True)
    assert refused.value.reason is Reason.TRUNCATED


SEQUENCE = b"\x08\0\x51\0SQ\0\0\xff\xff\xff\xff"


@pytest.mark.parametrize(
    ("head", "syntax"),
    [
        (b"\x08\0\x12\0DA\x08\x0020240131" + SEQUENCE, EXPLICIT_LITTLE),
        (b"\x08\0\x12\0\x08\0\0\x0020240131\x08\0\x60\0\2\0\0\0CT", IMPLICIT_LITTLE),
        (b"\0\x08\0\x12DA\0\x0820240131\0\x08\0\x60CS\0\2CT", EXPLICIT_BIG),
        (SEQUENCE, None),
        (b"\x08\0\x12\0DA\xff\xff" + bytes(20), None),
        (b"\x10\0\x10\0PN\2\0AB" + bytes(20), None),
        (b"\x08\0\x12\0DA\2\0AB\x08\0\x05\0CS\0\0" + bytes(20), None),
        (b"The patient was seen on Monday, without complaints.", None),
    ],
)
def test_a_file_without_preamble_is_known_by_its_first_elements(
    head: bytes, syntax: str | None
) -> None:
    if syntax is not None:
        found = read_file_meta(head, whole=True)
        assert found is not None
        assert (found.transfer_syntax, found.offset, found.usable) == (syntax, 0, False)
        return
    with pytest.raises(Refused) as refused:
        read_file_meta(head, whole=True)
    assert refused.value.reason is Reason.NOT_DICOM


META = make_file_meta(CT, "1.2.3", EXPLICIT_LITTLE, "SCANNER")
DATA = dataset(pixels=bytes(4096))


def test_generated_meta_information_is_read_by_this_reader_and_by_pydicom() -> None:
    meta = make_file_meta(CT, "1.2.3", EXPLICIT_LITTLE, "SCANNER", b"note")
    assert file_meta_of(meta + DATA) == FileMeta(EXPLICIT_LITTLE, len(meta), CT, "1.2.3", "SCANNER")
    theirs = dcmread(BytesIO(meta + DATA)).file_meta
    assert (theirs.SourceApplicationEntityTitle, theirs.PrivateInformation) == ("SCANNER", b"note")
    assert theirs.FileMetaInformationGroupLength == len(meta) - len(FILE) - 12
    assert file_meta_of(make_file_meta(CT, "1.2.3", EXPLICIT_LITTLE) + DATA).source == ""


@pytest.mark.parametrize("file", [META + DATA, META[len(FILE) :] + DATA, DATA], ids=len)
def test_the_beginning_of_a_file_gives_the_final_result_or_none(file: bytes) -> None:
    results = [read_file_meta(file[:size], whole=False) for size in range(0, len(file), 3)]
    assert list(dict.fromkeys(results)) == [None, file_meta_of(file)]


def test_a_missing_preamble_is_generated_if_the_meta_information_has_its_group_length() -> None:
    assert file_meta_of(META[len(FILE) :] + DATA).made == META
    found = file_meta_of(META[len(FILE) + 12 :] + DATA)
    assert (found.media_uid, found.made, found.usable) == ("1.2.3", b"", False)


def test_meta_information_in_implicit_vr_is_read() -> None:
    syntax = element(0x0002_0010, "UI", EXPLICIT_BIG.encode(), IMPLICIT_LITTLE)
    assert file_meta_of(FILE + syntax) == FileMeta(EXPLICIT_BIG, len(FILE + syntax))


@pytest.mark.parametrize("syntax", [IMPLICIT_LITTLE, EXPLICIT_LITTLE, EXPLICIT_BIG])
def test_a_missing_transfer_syntax_is_taken_from_the_first_element(syntax: str) -> None:
    assert file_meta_of(FILE + dataset(syntax=syntax)).transfer_syntax == syntax


@pytest.mark.parametrize(
    ("head", "reason"),
    [
        (META[:-1], Reason.TRUNCATED),
        (FILE + element(0x0002_0102, "OB", b"", length=MAX_FILE_META_BYTES + 1), Reason.MALFORMED),
        (FILE + element(0x0002_0102, "OB", bytes(MAX_FILE_META_BYTES)), Reason.TOO_LARGE),
    ],
    ids=["within a value", "long element", "long group"],
)
def test_cut_or_overlong_meta_information_is_refused(head: bytes, reason: Reason) -> None:
    with pytest.raises(Refused) as refused:
        file_meta_of(head)
    assert refused.value.reason is reason


def test_a_dicomdir_is_read_only_on_request() -> None:
    file = make_file_meta(MEDIA_DIRECTORY, "1.2.3", EXPLICIT_LITTLE)
    assert file_meta_of(file, directory=True).media_class == MEDIA_DIRECTORY
    with pytest.raises(Refused) as refused:
        file_meta_of(file)
    assert refused.value.reason is Reason.DICOMDIR


@pytest.mark.parametrize("uid", ["", "1/2", "1..2", ".1", "1.", "1" * (MAX_UID_CHARACTERS + 1)])
def test_a_uid_is_never_empty_overlong_or_a_path(uid: str) -> None:
    with pytest.raises(Refused) as refused:
        check_uid(uid, "SOP Instance UID")
    assert refused.value.reason is (Reason.BAD_UID if uid else Reason.MISSING_UID)


def test_letters_are_allowed_in_a_uid_but_not_in_that_of_a_transfer_syntax() -> None:
    assert check_uid("1.02.anon", "SOP Instance UID") == "1.02.anon"
    with pytest.raises(Refused) as refused:
        check_syntax("1.02.anon")
    assert refused.value.reason is Reason.BAD_UID
