"""Structs keep secrets out of texts and logs, and hash alike in every process."""

import pytest

from meshpacs.common.acting_user import NOBODY
from meshpacs.common.structs import Component, Frozen, Mutable, Secret, field_values, replace
from meshpacs.node.core.logs import BLANK, DEPTH, _blanked


class Login(Frozen):
    port: int
    key: Secret[bytes]


class Session(Mutable):
    login: Login
    cookie: Secret[str] = "crumb"


def test_no_repr_shows_a_secret_field():
    class Renewed(Login):
        count: int = 2

    assert repr(Session(Renewed(1, b"key"))) == "Session(login=Renewed(port=1, count=2))"


def test_no_log_shows_a_secret_field():
    logged = _blanked("session", Session(Login(1, b"key")), DEPTH)
    assert logged == {"login": {"port": 1, "key": BLANK}, "cookie": BLANK}


def test_a_hash_depends_on_the_fields_alone():
    assert hash(Login(1, b"key")) == hash((1, b"key"))


def test_a_frozen_struct_is_replaced_and_never_changed():
    login = Login(1, b"key")
    assert replace(login, port=2) == Login(2, b"key") != login
    with pytest.raises(AttributeError):
        login.port = 2


def test_dataclasses_are_read_and_replaced_like_structs():
    assert field_values(replace(NOBODY, name="a")) == field_values(NOBODY) | {"name": "a"}
    assert field_values("text") is None


def test_a_component_has_its_own_state_and_identity_and_shows_no_field():
    class Counter(Component):
        _name: str

        def __post_init__(self):
            self.count = 0

    one, other = Counter("Anna"), Counter("Anna")
    one.count += 1
    assert (len({one, other}), other.count) == (2, 0)
    assert "Anna" not in f"{one!r} {field_values(one)}"
