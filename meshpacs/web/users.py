"""The users of the web page. The file `users.json` has only digests of their passwords.

`meshpacs user` and the page edit the file. A running node applies a change at the next request.
"""

import hashlib
import re
import secrets
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Any, Literal

from nacl.exceptions import InvalidkeyError
from nacl.pwhash import argon2id

from meshpacs.common import quoting
from meshpacs.common.acting_user import TOKEN_PREFIX
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import JsonFile, WatchedFile
from meshpacs.common.limits import MAX_NAME_CHARACTERS, MAX_PASSWORD_CHARACTERS, MAX_USERS
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.pending_changes import record_change

MIN_PASSWORD_CHARACTERS = 10
"""NIST SP 800-63B asks for 8 at least. Failed attempts are delayed (`sessions.py`)."""

MIN_GUESSES = 10**8
"""The minimum guesses that zxcvbn must estimate for a new password: its score 3."""

RATED_CHARACTERS = 72
"""Only this many characters of a password are rated.

It takes zxcvbn too long to rate longer texts, so it refuses them.
"""


class UserRole(StrEnum):
    """The role of a user. Each role includes the ones before it."""

    VIEWER = "viewer"
    """May search and view images."""
    STAFF = "staff"
    """May also upload, fetch, attach, download, export, send and share; save annotations; link
    Patient IDs, record consents and settle *To do*; schedule; ask, answer, publish and label."""
    ADMINISTRATOR = "administrator"
    """May also correct, restrict, hold and erase; decide research requests; read the audit log;
    and manage settings, users, tokens, modalities and the mesh."""

    def includes(self, other: "UserRole") -> bool:
        """Whether this role has all the rights of the other one."""
        roles = list(UserRole)
        return roles.index(self) >= roles.index(other)


class User(Frozen):
    name: str
    role: UserRole
    password: str
    """The password's argon2id digest, with salt and parameters; empty if it was withdrawn."""
    created_us: int
    second_factor: bool = False
    """Whether this user needs a second factor, regardless of `web.second_factor`."""
    totp_key: str = ""
    """The key of the user's authenticator app; empty until its first code was typed."""
    totp_step: int = 0
    """The time step of the last accepted code."""
    signs_as: str = ""
    """The name under this user's reports; empty without the right to report."""

    @property
    def may_report(self) -> bool:
        return bool(self.signs_as) and self.role.includes(UserRole.STAFF)

    @property
    def secrets(self) -> str:
        """A value that changes whenever the password or the second factor does."""
        return self.password + self.totp_key

    def factor_state(self, *, of_all: bool) -> Literal["none", "demanded", "active"]:
        """The state of the user's second factor; `demanded` means required but not set up yet.

        `of_all` is the setting `web.second_factor`.
        """
        return "active" if self.totp_key else "demanded" if self.second_factor or of_all else "none"

    @property
    def credential(self) -> str:
        """Identifies this user, and not a later one with the same name."""
        return f"user {self.created_us} {self.name}"

    @property
    def rights(self) -> dict[str, dict[str, Any]]:
        """The credential of each right that the user has, with the fields that take it away."""
        rights: tuple[tuple[object, str, dict[str, object]], ...] = (
            (self.role is UserRole.ADMINISTRATOR, "administrator", {"role": UserRole.STAFF}),
            (self.role is not UserRole.VIEWER, "staff", {"role": UserRole.VIEWER}),
            (self.signs_as, "signer", {"signs_as": ""}),
            (not self.second_factor, "single-factor", {"second_factor": True}),
            (self.password, f"password {_sha256(self.password)}", {"password": ""}),
        )
        found = {f"{right} {self.credential}": without for has, right, without in rights if has}
        if self.totp_key:
            found[f"factor {_sha256(self.totp_key)}"] = {"totp_key": "", "totp_step": 0}
        return found


def _sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


class _Document(Frozen):
    users: tuple[User, ...] = ()


def _stored(file: Path) -> JsonFile[_Document]:
    return JsonFile(file, _Document, "add the users again")


def read_users(file: Path) -> tuple[User, ...]:
    """Read all users, sorted by name."""
    return _stored(file).read().users


def find_user(file: Path, name: str) -> User | None:
    """The user with this name, if there is one."""
    return _find(list(read_users(file)), name)


def known_user(file: Path, name: str) -> User:
    """The user with this name. Raises `LocalFault` if there is none."""
    return _known(list(read_users(file)), name)


def signer_name(user: User | None) -> str:
    """The name under a user's reports. Raises `LocalFault` without the right to report."""
    if user is None or not user.may_report:
        raise LocalFault(
            "This user has no right to report.", "An administrator can change that under Settings."
        )
    return user.signs_as


def add_user(
    file: Path, name: str, role: UserRole, password: str, *, second_factor: bool = False
) -> User:
    """Add a user. The digest takes about 0.1 s.

    Raises:
        LocalFault: the name or the password cannot be used, or there are too many users.
    """
    if not 1 <= len(name) <= MAX_NAME_CHARACTERS or not name.isprintable() or name != name.strip():
        raise LocalFault(
            "{name!r} cannot be the name of a user.",
            "Use 1 to {limit} printable characters without leading or trailing spaces.",
        ).format(name=name, limit=MAX_NAME_CHARACTERS)
    if _key(name).startswith(TOKEN_PREFIX):
        raise LocalFault(
            "{name!r} cannot be the name of a user.",
            "The audit log names API clients like that. Choose another name.",
        ).format(name=name)
    user = User(name, role, _digest(password, name), wall_us(), second_factor)
    with _edited(file) as users:
        if (known := _find(users, name)) is not None:
            raise LocalFault(
                "The user {name!r} already exists.",
                "Remove it with `meshpacs user remove {quoted}`, or choose another name.",
            ).format(name=known.name, quoted=quoting.quote(known.name))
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
    record_change(file.parent, f"user {user.name} removed", [user.credential])


def change_user(
    file: Path,
    name: str,
    *,
    role: UserRole | None = None,
    password: str | None = None,
    second_factor: bool | None = None,
    reset_factor: bool = False,
    signs_as: str | None = None,
    factor_of_all: bool = False,
) -> User:
    """Give a user another role or password, or require, waive or reset the second factor.

    A change of the password or the second factor ends the user's sessions. `signs_as` grants the
    right to report under this name, or withdraws it if it is empty. `factor_of_all` is the setting
    `web.second_factor`.

    Raises:
        LocalFault: there is no such user, the password cannot be used, or a waiver cannot apply.
    """
    if second_factor is False and factor_of_all:  # else the password alone would enrol a new app
        raise LocalFault(
            "All users need a second factor, so it cannot be waived for one.",
            "For a new phone, use --reset-second-factor. Or turn web.second_factor off first.",
        )
    digest = None if password is None else _digest(password, name)
    with _edited(file) as users:
        user = _known(users, name)
        changed = replace(user, role=role or user.role, password=digest or user.password)
        if second_factor is not None:
            changed = replace(changed, second_factor=second_factor)
        if reset_factor or not changed.second_factor:
            changed = replace(changed, totp_key="", totp_step=0)
        if signs_as is not None and signs_as.strip() != user.signs_as:
            changed = _with_signer_name(changed, signs_as.strip())
        users[users.index(user)] = changed
    details = [f"user {changed.name} is {changed.role}"]
    if password is not None:
        details.append("with a new password")
    if changed.signs_as != user.signs_as:
        details.append(f"signs as {changed.signs_as}" if changed.signs_as else "may not report")
    if changed.second_factor != user.second_factor:
        details.append("second factor " + ("demanded" if second_factor else "waived"))
    elif changed.totp_key != user.totp_key:
        details.append("second factor reset")
    record_change(file.parent, ", ".join(details), user.rights, changed.rights)
    return changed


def withdraw_rights(file: Path, name: str, credentials: Collection[str]) -> None:
    """Take some of `User.rights` away again, after a restore has brought them back."""
    with _edited(file) as users:
        changed = user = _known(users, name)
        for credential, without in user.rights.items():
            changed = replace(changed, **without) if credential in credentials else changed
        users[users.index(user)] = changed
    rights = ", ".join(credential.split()[0] for credential in credentials)
    record_change(file.parent, f"user {name}: withdrawn again after a restore: {rights}")


def _with_signer_name(user: User, name: str) -> User:
    if len(name.encode()) > MAX_NAME_CHARACTERS or not name.isprintable():
        raise LocalFault(
            "{name!r} cannot be used to sign reports.",
            "Use a shorter one, without control characters.",
        ).format(name=name)
    if name and not user.role.includes(UserRole.STAFF):
        raise LocalFault("A viewer cannot write reports.", "Give the user another role, too.")
    return replace(user, signs_as=name)


def use_code(file: Path, user: User, key: str, step: int) -> User | None:
    """Record durably that the code of this key and time step has been used.

    The user's first code also sets the key. Returns None if this or a later code was used before,
    or if the user's secrets have changed.
    """
    with _edited(file) as users:
        stored = _find(users, user.name)
        if stored is None or stored.secrets != user.secrets or step <= stored.totp_step:
            return None
        changed = replace(stored, second_factor=True, totp_key=key, totp_step=step)
        users[users.index(stored)] = changed
    if not user.totp_key:
        detail = f"user {user.name} has set up a second factor"
        record_change(file.parent, detail, stored.rights, changed.rights)
    return changed


@contextmanager
def _edited(file: Path) -> Iterator[list[User]]:
    """Yield the list of users for editing, and write it at the end.

    The file is locked meanwhile.
    """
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


def _digest(password: str, name: str) -> str:
    if not MIN_PASSWORD_CHARACTERS <= len(password) <= MAX_PASSWORD_CHARACTERS:
        raise LocalFault(
            "The password has {n} characters.", "Use at least {characters}, such as four words."
        ).format(n=len(password), characters=MIN_PASSWORD_CHARACTERS)
    if _is_common(password, name):
        raise LocalFault(
            "This password is common or easy to guess.",
            "Use four unrelated words.",
        )
    return _argon2id(password)


def _is_common(password: str, name: str) -> bool:
    from zxcvbn import zxcvbn  # not at the top: only a new password needs its word lists

    # Those lists are English, so one word and a number, as in `Sommer2026!`, needs a rule.
    found = re.fullmatch(r"([^\W\d_]{1,14})[\W_]?\d{1,4}[\W_]{0,2}", password.strip())
    if found and (found[1][1:].islower() or found[1].isupper()):
        return True
    known = ["meshpacs", name, *name.split()]
    return bool(zxcvbn(password[:RATED_CHARACTERS], known)["guesses"] < MIN_GUESSES)


def _argon2id(password: str) -> str:
    operations = argon2id.OPSLIMIT_INTERACTIVE
    memory = argon2id.MEMLIMIT_INTERACTIVE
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
            file, lambda f: {_key(user.name): user for user in read_users(f)}, {}
        )

    def find(self, name: str) -> User | None:
        """Return the user with this name, in any letter case, or None."""
        return self._users.now.get(_key(name))

    @property
    def empty(self) -> bool:
        """Whether nobody can sign in."""
        return not self._users.now

    def problems(self) -> Iterator[Problem]:
        """Report an unusable file, and users whose restored password had been replaced."""
        if names := ", ".join(user.name for user in self._users.now.values() if not user.password):
            yield Problem(
                Health.DEGRADED,
                "These users cannot sign in, as a restore has lost their new passwords: {names}.",
                "Set new ones under Settings, or with `meshpacs user change USER --password`.",
            ).format(names=names)
        if fault := self._users.fault:
            what = "Nobody can sign in to the web page. {cause}"
            yield Problem(Health.DEGRADED, what, fault.mend).format(cause=fault.what)


def _key(name: str) -> str:
    return name.strip().casefold()


def password_is_right(user: User | None, password: str) -> bool:
    """Compare a password, which takes about 0.1 s: call it in a thread."""
    if len(password) > MAX_PASSWORD_CHARACTERS:
        return False
    stored = "" if user is None else user.password
    try:
        argon2id.verify((stored or _nobody()).encode(), password.encode())
    except InvalidkeyError:
        return False
    return bool(stored)
