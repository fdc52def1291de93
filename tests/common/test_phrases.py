"""A message is its English text, and keeps its template wherever the page needs it."""

import pickle

import msgspec
import pytest

from meshpacs.common.errors import LocalFault, Reason, Refused
from meshpacs.common.phrases import counted, from_stored, joined, phrase, to_stored

NESTED = phrase("{name!r} lacks {some}.", name="Süd", some=counted(2, "study", "studies"))


def test_braces_in_values_and_in_other_messages_stay_text():
    other = LocalFault("It says {name} and {.", "Ask {name}.")
    fault = LocalFault("{name}: {cause}", other.mend).format(name="{cause}", cause=other.what)
    assert str(fault) == "{cause}: It says {name} and {. Ask {name}."


def test_a_message_is_encoded_as_its_english_text():
    assert msgspec.json.decode(msgspec.json.encode(NESTED)) == "'Süd' lacks 2 studies."
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(joined("", "a", "b"))) == "a b"


def test_an_error_keeps_its_template_in_another_process():
    fault = Refused(Reason.DISK, "After {seconds:.0f} s: {cause}").format(seconds=2.2, cause=NESTED)
    copy = pickle.loads(pickle.dumps(fault))
    assert (copy.reason, str(copy)) == (Reason.DISK, "After 2 s: 'Süd' lacks 2 studies.")
    assert copy.what.values["cause"].template == NESTED.template


def test_a_stored_message_keeps_its_templates():
    loaded = from_stored(to_stored(NESTED))
    assert (loaded, loaded.values["some"].template) == (NESTED, "{n} studies")


@pytest.mark.parametrize("text", ["", "It lacks 2 instances.", "7", '["a"]'])
def test_a_text_that_an_older_release_has_stored_is_read_as_it_is(text):
    assert from_stored(text) == text
