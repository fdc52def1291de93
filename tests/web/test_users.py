"""The list of people: only digests are stored, and a change takes effect at once."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.web import users
from meshpacs.web.users import (
    UserFile,
    UserRole,
    add_user,
    change_user,
    password_is_right,
    read_users,
    remove_user,
)

PASSWORD = "four words make one"


def test_a_person_signs_in_with_the_password_in_any_letter_case_of_the_name(tmp_path):
    file = tmp_path / "users.json"
    running = UserFile(file)
    assert running.empty
    add_user(file, "Eva Muster", UserRole.STAFF, PASSWORD)
    assert PASSWORD not in file.read_text(encoding="utf-8")
    found = running.find(" eva muster ")
    assert found.role is UserRole.STAFF
    assert password_is_right(found, PASSWORD)
    assert not password_is_right(found, PASSWORD + "x")
    assert not password_is_right(None, PASSWORD)


def test_a_change_gives_another_role_or_password(tmp_path):
    file = tmp_path / "users.json"
    add_user(file, "eva", UserRole.VIEWER, PASSWORD)
    before = UserFile(file).find("eva")
    assert change_user(file, "EVA", role=UserRole.STAFF).password == before.password
    changed = change_user(file, "eva", password="another long one")
    assert password_is_right(changed, "another long one")
    assert changed.role is UserRole.STAFF
    remove_user(file, "eva")
    assert read_users(file) == ()


def test_what_cannot_be_used_is_refused_with_the_reason(tmp_path):
    file = tmp_path / "users.json"
    add_user(file, "eva", UserRole.VIEWER, PASSWORD)
    for name, password, what in (
        ("Eva", PASSWORD, "already"),
        ("", PASSWORD, "name"),
        (" a", PASSWORD, "name"),
        ("ben", "short", "5 characters"),
        ("ben", "x" * 300, "300 characters"),
    ):
        with pytest.raises(LocalFault, match=what):
            add_user(file, name, UserRole.VIEWER, password)
    for change in (lambda: remove_user(file, "ben"), lambda: change_user(file, "ben")):
        with pytest.raises(LocalFault, match="no user"):
            change()


def test_each_role_includes_the_ones_before_it():
    assert UserRole.ADMINISTRATOR.includes(UserRole.STAFF)
    assert UserRole.STAFF.includes(UserRole.STAFF)
    assert not UserRole.VIEWER.includes(UserRole.STAFF)


def test_a_digest_costs_what_libsodium_recommends(tmp_path, quick_digests):
    quick_digests.undo()
    add_user(tmp_path / "users.json", "Eva Muster", UserRole.STAFF, PASSWORD)
    assert "$argon2id$v=19$m=65536,t=2," in (tmp_path / "users.json").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "password",
    ["1234567890", "P@ssw0rd123!", "qwertzuiop", "Frühling2027!", "Eva Quastel", "a" * 80],
)
def test_a_common_password_cannot_be_set_but_an_existing_one_works(tmp_path, monkeypatch, password):
    file, name = tmp_path / "users.json", "Eva Quastel"
    with pytest.raises(LocalFault, match="easy to guess"):
        add_user(file, name, UserRole.VIEWER, password)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(users, "_is_common", lambda *_: False)
        add_user(file, name, UserRole.VIEWER, password)
    assert password_is_right(change_user(file, name, role=UserRole.STAFF), password)
    with pytest.raises(LocalFault, match="easy to guess"):
        change_user(file, name, password=password)


def test_no_user_can_be_named_like_a_token_in_the_audit_log(tmp_path):
    with pytest.raises(LocalFault, match="cannot be the name"):
        add_user(tmp_path / "users.json", "Token ohif", UserRole.VIEWER, PASSWORD)
