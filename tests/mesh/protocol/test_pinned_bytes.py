"""Signed and stored structures and all messages keep the bytes that releases have given them.

`pinned_bytes.toml` has two samples of each class: with only the required fields, and with all.
A field's value is derived from its name, so a change of order shows. A new field at the end
extends the samples; no other change to an entry is compatible.
"""

import hashlib
import inspect
import tomllib
from enum import Enum
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace
from typing import Annotated, NewType, get_args, get_origin

import pytest

from meshpacs.dataset.attributes import Record, Value
from meshpacs.mesh.protocol.codec import EXACT_BYTES, MESSAGES, Buffer, encode, pack, unpack
from meshpacs.mesh.protocol.receipts import Receipt, seal_receipt

PINNED = {
    resolve_name(f"meshpacs.{module}:{name}"): samples
    for module, classes in tomllib.loads(
        Path(__file__).with_name("pinned_bytes.toml").read_text()
    ).items()
    for name, samples in classes.items()
}


def sample(kind, name="", *, whole):
    digest, args = hashlib.sha256(name.encode()).digest(), get_args(kind)
    plain = {
        int: int.from_bytes(digest[:2]),
        bool: bool(digest[0] % 2),
        str: digest.hex()[:3],
        bytes: digest[:2],
        Buffer: digest[:2],
        Value: ("a",),
        Record: {0x0010_0020: ("ü",), 0x0008_1032: ({0x0008_0100: ("b",)},)},
    }
    if kind in plain:
        return plain[kind]
    if isinstance(kind, NewType):
        return digest[: EXACT_BYTES[kind]]
    if get_origin(kind) is Annotated or type(None) in args:
        return sample(args[0], name, whole=whole)
    if args:
        return tuple(sample(each, name, whole=whole) for each in args if each is not ...)
    if issubclass(kind, Enum):
        return next(iter(kind))
    fields = inspect.signature(kind).parameters.values()
    given = [each.name for each in fields if whole or each.default is each.empty]
    return kind(*(sample(kind.__annotations__[each], each, whole=whole) for each in given))


@pytest.mark.parametrize("kind", PINNED, ids=lambda kind: kind.__name__)
def test_a_structure_keeps_its_bytes(kind):
    write = encode if kind in MESSAGES.values() else pack
    samples = [sample(kind, whole=False), sample(kind, whole=True)]
    assert [write(each).hex() for each in samples] == PINNED[kind]
    assert [unpack(kind, pack(each)) for each in samples] == samples


def test_every_message_is_pinned():
    assert set(MESSAGES.values()) <= set(PINNED)


def test_a_receipt_keeps_its_bytes():
    crypto = SimpleNamespace(sign=lambda context, body: context + body, seal=lambda _, data: data)
    sealed = seal_receipt(crypto, b"q" * 16, b"", sample(Receipt, whole=True))
    assert hashlib.sha256(sealed).hexdigest()[:32] == "794562f255f25d3ad2b54d0bb3550f8f"
