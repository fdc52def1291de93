"""UIDs of transfer syntaxes and SOP classes agree with PS3.6 annex A."""

from pydicom._uid_dict import UID_dictionary
from pydicom.uid import UID, AllTransferSyntaxes

from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    SYNTAX_KEYWORDS,
    Service,
    new_uid,
    service_of,
    syntax_keyword,
    syntax_uid,
    uid_from,
)

NOT_FOR_INSTANCES = {
    UID("1.2.840.10008.1.2.7.1"),  # SMPTE ST 2110: real-time video and audio
    UID("1.2.840.10008.1.2.7.2"),
    UID("1.2.840.10008.1.2.7.3"),
    UID("1.2.840.10008.1.2.4.204"),  # JPIP: pixels are elsewhere
    UID("1.2.840.10008.1.2.4.205"),
}


def test_keywords_and_uids_agree_with_the_standard() -> None:
    for keyword, uid in SYNTAX_KEYWORDS.items():
        if uid in UID_dictionary:  # JPEG XL is newer than pydicom 3.0
            assert (UID(uid).is_transfer_syntax, UID(uid).keyword) == (True, keyword)
    assert set(SYNTAX_KEYWORDS.values()) > set(AllTransferSyntaxes) - NOT_FOR_INSTANCES


def test_a_syntax_is_found_by_keyword_and_by_uid() -> None:
    assert syntax_uid("ExplicitVRLittleEndian") == EXPLICIT_LITTLE
    assert syntax_uid(EXPLICIT_LITTLE) == EXPLICIT_LITTLE
    assert syntax_uid("1.2.3") is None
    assert syntax_uid("explicit") is None
    assert syntax_keyword("1.2.840.10008.1.2.4.70") == "JPEGLosslessSV1"
    assert syntax_keyword("1.2.3") == "1.2.3"


def test_classes_that_query_or_create_are_no_storage() -> None:
    base = "1.2.840.10008.5.1.4.1.1."
    for end in ("200.4", "200.5", "200.6", "201.2", "201.3", "201.4", "201.5", "201.6"):
        assert service_of(base + end) is None
    for end in ("2", "66.7", "200.1", "200.3", "200.7", "201.1"):
        assert service_of(base + end) is Service.STORE


def test_a_new_uid_is_valid_and_not_repeated():
    assert UID(new_uid()).is_valid
    assert new_uid() != new_uid()


def test_a_name_always_gives_the_same_valid_uid() -> None:
    assert uid_from("study") == "2.25.200424478363997322505667200353729282853"
    assert uid_from("series") != uid_from("study")
    assert UID(uid_from("series")).is_valid
