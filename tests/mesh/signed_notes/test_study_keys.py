"""Study keys open only their own study's notes, and hide the length of a name."""

import pytest

from meshpacs.mesh.signed_notes import study_keys, study_notes
from meshpacs.node.corrections.corrections import MAX_RULE_BYTES

KEY = study_keys.study_key(b"secret", bytes(32))


@pytest.mark.parametrize("content", [b"", b"name", b"\x80", b"ends with \x80\0\0", bytes(256)])
def test_a_content_opens_only_with_its_key_and_study(content):
    sealed = study_keys.seal(KEY, "1.2", content)
    assert study_notes.needs_study_key(sealed)
    assert study_keys.unseal(KEY, "1.2", sealed) == content
    assert study_keys.unseal(KEY, "1.3", sealed) is None
    assert study_keys.unseal(bytes(32), "1.2", sealed) is None
    assert study_notes.unseal(KEY, "1.2", sealed) is None


def test_short_contents_have_one_length():
    assert len({len(study_keys.seal(KEY, "1.2", bytes(size))) for size in range(256)}) == 1


def test_the_longest_correction_and_key_note_fit_into_a_note():
    entries = bytes(study_keys.ENTRIES_A_NOTE * study_keys.ENTRY_BYTES)
    for sealed in (study_keys.seal(KEY, "1.2", bytes(MAX_RULE_BYTES)), entries):
        note = study_notes.StudyNote(bytes(32), "correct", bytes(32), 2**32 - 1, 999, "", sealed)
        signed = study_notes.write_note(note, lambda *_: bytes(64))
        assert len(signed.packed) <= study_notes.MAX_NOTE_BYTES
