"""The users of the web page. The file `users.json` has only digests of their passwords.

`meshpacs user` and the page edit the file. A running node applies a change at the next request.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from functools import cache
from pathlib import Path

from nacl.exceptions import InvalidkeyError
from nacl.pwhash import argon2id

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import JsonFile, WatchedFile
from meshpacs.common.limits import MAX_NAME_CHARACTERS, MAX_PASSWORD_CHARACTERS, MAX_USERS
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.pending_changes import record_change

MIN_PASSWORD_CHARACTERS = 10
"""NIST SP 800-63B asks for 8 at least. Failed attempts are delayed (`sessions.py`)."""


class UserRole(StrEnum):
    """The role of a user. Each role includes the ones before it."""

    VIEWER = "viewer"
    """May search and view images."""
    STAFF = "staff"
    """May also upload, attach, download, export, send and share."""
    ADMINISTRATOR = "administrator"
    """May also correct patients, and manage users, modalities and the mesh."""

    def includes(self, other: "UserRole") -> bool:
        """Whether this role may do what the other one may."""
        roles = list(UserRole)
        return roles.index(self) >= roles.index(other)


class User(Frozen):
    name: str
    role: UserRole
    password: str
    """The password's argon2id digest, with salt and parameters."""
    created_us: int

    @property
    def credential(self) -> str:
        """Identifies this user, and not a later one with the same name."""
        return f"user {self.created_us} {self.name}"


class _Document(Frozen):
    users: tuple[User, ...] = ()


def _stored(file: Path) -> JsonFile[_Document]:
    return JsonFile(file, _Document, "add the users again")


def read_users(file: Path) -> tuple[User, ...]:
    """Read all users, sorted by name."""
    return _stored(file).read().users


def known_user(file: Path, name: str) -> User:
    """The user with this name. Raises `LocalFault` if there is none."""
    return _known(list(read_users(file)), name)


def add_user(file: Path, name: str, role: UserRole, password: str) -> User:
    """Add a user. The digest takes about 0.1 s.

    Raises:
        LocalFault: the name or the password cannot be used, or there are too many users.
    """
    if not 1 <= len(name) <= MAX_NAME_CHARACTERS or not name.isprintable() or name != name.strip():
        raise LocalFault(
            "{name!r} cannot be the name of a user.",
            "Use 1 to {limit} printable characters without blanks around them.",
        ).format(name=name, limit=MAX_NAME_CHARACTERS)
    user = User(name, role, _digest(password), wall_us())
    with _edited(file) as users:
        if (known := _find(users, name)) is not None:
            raise LocalFault(
                "There is a user {name!r} already.",
                "Remove it with `meshpacs user remove {name}`, or choose another name.",
            ).format(name=known.name)
        if len(users) >= MAX_USERS:
            raise LocalFault("There are {n} users.", "Remove those who have left.").format(
                n=len(users)
            )
        users.append(user)
    record_change(file.parent, f"user {name} added as {role}")
    return user


def remove_user(file: Path, name: str) -> None:
    """Remove a user, whose sessions end at once.

    Raises:
        LocalFault: there is none with this name.
    """
    with _edited(file) as users:
        users.remove(user := _known(users, name))
    record_change(file.parent, f"user {user.name} removed", user.credential)


def change_user(
    file: Path, name: str, *, role: UserRole | None = None, password: str | None = None
) -> User:
    """Give a user another role or password. With a new password, the sessions end.

    Raises:
        LocalFault: there is no such user, or the password cannot be used.
    """
    digest = None if password is None else _digest(password)
    with _edited(file) as users:
        user = _known(users, name)
        changed = replace(user, role=role or user.role, password=digest or user.password)
        users[users.index(user)] = changed
    detail = f"user {changed.name} is {changed.role}"
    record_change(file.parent, detail + ("" if password is None else ", with a new password"))
    return changed


@contextmanager
def _edited(file: Path) -> Iterator[list[User]]:
    """Give the list of users, and write it at the end. One process at a time can do that."""
    with _stored(file).locked() as document:
        users = list(document.users)
        yield users
        _stored(file).write(_Document(tuple(sorted(users, key=lambda user: user.name))))


def _find(users: list[User], name: str) -> User | None:
    return next((user for user in users if _key(user.name) == _key(name)), None)


def _known(users: list[User], name: str) -> User:
    user = _find(users, name)
    if user is None:
        raise LocalFault("There is no user {name!r}.", "`meshpacs user list` shows all.").format(
            name=name
        )
    return user


# ---------------------------------------------------------------- passwords


def _digest(password: str) -> str:
    if not MIN_PASSWORD_CHARACTERS <= len(password) <= MAX_PASSWORD_CHARACTERS:
        raise LocalFault(
            "The password has {n} characters.", "Use at least {characters}, such as four words."
        ).format(n=len(password), characters=MIN_PASSWORD_CHARACTERS)
    return _argon2id(password)


def _argon2id(password: str) -> str:
    operations, memory = argon2id.OPSLIMIT_INTERACTIVE, argon2id.MEMLIMIT_INTERACTIVE
    return argon2id.str(password.encode(), operations, memory).decode("ascii")


@cache
def _nobody() -> str:
    """A dummy digest for unknown names, so that the response time does not reveal them."""
    return _argon2id(secrets.token_urlsafe(32))


class UserFile:
    """The users of a running node."""

    def __init__(self, file: Path) -> None:
        """`find` reads the file when it has changed."""
        self.file = file
        self._users = WatchedFile[dict[str, User]](
            file, lambda f: {_key(e.name): e for e in read_users(f)}, {}
        )

    def find(self, name: str) -> User | None:
        """Return the user with this name, in any letter case, or None."""
        return self._users.now.get(_key(name))

    @property
    def empty(self) -> bool:
        """Whether nobody can sign in."""
        return not self._users.now


def _key(name: str) -> str:
    return name.strip().casefold()


def password_is_right(user: User | None, password: str) -> bool:
    """Compare a password, which takes about 0.1 s: call it in a thread."""
    if len(password) > MAX_PASSWORD_CHARACTERS:
        return False
    try:
        argon2id.verify((_nobody() if user is None else user.password).encode(), password.encode())
    except InvalidkeyError:
        return False
    return user is not None
