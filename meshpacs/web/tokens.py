"""The bearer tokens of DICOMweb clients. The file `tokens.json` has only their digests.

`meshpacs token` edits the file. A running node applies a change at the next request.
"""

import hashlib
import secrets
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path

from meshpacs.common import quoting
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import JsonFile, WatchedFile
from meshpacs.common.limits import MAX_NAME_CHARACTERS, MAX_TOKEN_DAYS, MAX_TOKENS
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen
from meshpacs.dataset.dates import DAY_US
from meshpacs.node.core.checks import day_of
from meshpacs.node.core.pending_changes import record_change

NOTICE_US = 14 * DAY_US
"""`health` names a token for this long before it expires."""


class TokenRole(StrEnum):
    """The permissions of an API client."""

    VIEWER = "viewer"
    """May search and retrieve."""
    STAFF = "staff"
    """May also store."""
    METRICS = "metrics"
    """May only read metrics."""


class Token(Frozen):
    name: str
    """The name of the API client."""
    role: TokenRole
    sha256: str
    created_us: int
    expires_us: int | None = None

    @property
    def has_expired(self) -> bool:
        return self.expires_us is not None and self.expires_us <= wall_us()

    @property
    def credential(self) -> str:
        """Identifies this token, and not a later one with the same name."""
        return f"token {self.sha256}"


class _Document(Frozen):
    tokens: tuple[Token, ...] = ()


def _stored(file: Path) -> JsonFile[_Document]:
    return JsonFile(file, _Document, "make new tokens")


def read_tokens(file: Path) -> tuple[Token, ...]:
    """Read all tokens, sorted by name."""
    return _stored(file).read().tokens


def add_token(file: Path, name: str, role: TokenRole, days: int | None = None) -> str:
    """Add a token for the API client with this name, and return it. It cannot be read again.

    Raises:
        LocalFault: the name or the days cannot be used, or there are too many tokens.
    """
    if not 1 <= len(name) <= MAX_NAME_CHARACTERS or not name.isprintable() or not name.strip():
        raise LocalFault(
            "{name!r} cannot be the name of a token.",
            "Use 1 to {limit} printable characters, such as the API client's name.",
        ).format(name=name, limit=MAX_NAME_CHARACTERS)
    if days is not None and not 1 <= days <= MAX_TOKEN_DAYS:
        raise LocalFault("A token cannot last {n} days.", "Use 1 to {limit} days.").format(
            n=days, limit=MAX_TOKEN_DAYS
        )
    expires_us = None if days is None else wall_us() + days * DAY_US
    text = secrets.token_urlsafe(32)
    with _stored(file).locked() as document:
        tokens = document.tokens
        if any(token.name == name for token in tokens):
            raise LocalFault(
                "{name!r} already has a token.",
                "Remove it with `meshpacs token remove {quoted}`, or choose another name.",
            ).format(name=name, quoted=quoting.quote(name))
        if len(tokens) >= MAX_TOKENS:
            raise LocalFault("There are {n} tokens.", "Remove those that nobody uses.").format(
                n=len(tokens)
            )
        _write(file, (*tokens, Token(name, role, _digest(text), wall_us(), expires_us)))
    record_change(file.parent, f"token of {name} added as {role}")
    return text


def remove_token(file: Path, name: str) -> None:
    """Remove the token with this name.

    Raises:
        LocalFault: there is none.
    """
    with _stored(file).locked() as document:
        tokens = document.tokens
        removed = next((token for token in tokens if token.name == name), None)
        if removed is None:
            raise LocalFault(
                "There is no token {name!r}.", "`meshpacs token list` shows all."
            ).format(name=name)
        _write(file, tuple(token for token in tokens if token.name != name))
    record_change(file.parent, f"token of {name} removed", [removed.credential])


def _write(file: Path, tokens: tuple[Token, ...]) -> None:
    _stored(file).write(_Document(tuple(sorted(tokens, key=lambda token: token.name))))


def _digest(text: str) -> str:
    # A plain digest is enough, since a token has 256 random bits.
    return hashlib.sha256(text.encode()).hexdigest()


class TokenFile:
    """The tokens of a running node."""

    def __init__(self, file: Path) -> None:
        """`find` reads the file when it has changed."""
        self._tokens = WatchedFile[dict[str, Token]](
            file, lambda f: {token.sha256: token for token in read_tokens(f)}, {}
        )

    def find(self, text: str) -> Token | None:
        """Return the token with this text, even if it has expired, or None."""
        return self._tokens.now.get(_digest(text))

    def problems(self) -> Iterator[Problem]:
        """Report tokens that have expired or will expire soon, and an unusable file."""
        for token in self._tokens.now.values():
            if token.expires_us and token.expires_us < wall_us() + NOTICE_US:
                yield Problem(
                    Health.FINE,
                    "The token of {name} is not valid after {day}.",
                    "Remove it, and make a new one if the API client is still in use.",
                ).format(name=token.name, day=day_of(token.expires_us))
        if fault := self._tokens.fault:
            what = "All tokens are refused. {cause}"
            yield Problem(Health.DEGRADED, what, fault.mend).format(cause=fault.what)
