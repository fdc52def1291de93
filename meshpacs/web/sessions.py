"""The sessions of signed-in users, and the delays after wrong passwords.

Both are in memory only: after a restart of the node users sign in again.
"""

import base64
import hashlib
import secrets
import time
from collections import OrderedDict
from collections.abc import Callable

from cachetools import FIFOCache, LRUCache
from cryptography.fernet import Fernet, InvalidToken

from meshpacs.common.backoff import Backoff
from meshpacs.common.limits import MAX_KEPT_VALUES, MAX_SESSIONS
from meshpacs.common.structs import Mutable, field
from meshpacs.node.core.config import DEFAULTS
from meshpacs.web.submissions import Submissions

IDLE_S = DEFAULTS.web_idle_minutes * 60.0

LONGEST_S = 12 * 3600.0
"""A session ends after this time even if it is in use (NIST SP 800-63B, AAL2)."""

SEALED_S = 7 * 86_400
"""Seconds for which a sealed value can be read. A browser's history keeps it for longer."""

FREE_ATTEMPTS = 3
"""Wrong passwords in a row without a delay."""

DELAY_S = Backoff(2.0, 300.0)

FORGET_S = 3600.0
"""Wrong passwords are forgotten after this time."""


class Session(Mutable):
    """One user in one browser."""

    user: str
    secrets: str
    """`User.secrets` at sign-in. The session ends when they change."""
    began_s: float
    ends_s: float
    confirmation: str = ""
    """The result of the last form, until a view has shown it."""
    submissions: Submissions = field(default_factory=Submissions)
    _kept: LRUCache[str, object] = field(default_factory=lambda: LRUCache(MAX_KEPT_VALUES))

    def keep(self, value: object, name: str = "") -> str:
        """Remember a value, such as a search, for URLs. Returns its name, by default a new one."""
        name = name or secrets.token_urlsafe(9)
        self._kept[name] = value
        return name

    def kept(self, name: str) -> object | None:
        """The value that was remembered under this name; None if it is forgotten."""
        return self._kept.get(name)

    def seal(self, value: bytes) -> str:
        """Encrypt a value for URLs. Only this user's sessions can read it, also after a restart."""
        return self._cipher().encrypt(value).decode()

    def unseal(self, sealed: str) -> bytes | None:
        """The value of `seal`; None if it is too old, or was sealed with other `secrets`."""
        try:
            return self._cipher().decrypt(sealed.encode(), SEALED_S)
        except InvalidToken:
            return None

    def _cipher(self) -> Fernet:
        """The key is as secret as the salted hash of the password, which never leaves the home."""
        return Fernet(base64.urlsafe_b64encode(_digest(f"sealed {self.secrets}")))


class Sessions:
    """All sessions of a running node."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` returns seconds."""
        self._clock = clock
        self._sessions: OrderedDict[bytes, Session] = OrderedDict()
        """The sessions by the digest of their secret, the least recently used first."""

    def begin(self, user: str, user_secrets: str, idle_s: float = IDLE_S, before: str = "") -> str:
        """Begin a session and return its secret for the browser's cookie.

        It replaces the browser's session with the secret `before`. If that was the same user's,
        its kept values stay, even if it has ended: open views refer to them.
        """
        now = self._clock()
        old = self._sessions.pop(_digest(before), None)
        session = old if old and old.user == user else Session(user, user_secrets, now, now)
        session.secrets = user_secrets
        session.began_s = now
        session.ends_s = now + idle_s
        if len(self._sessions) >= MAX_SESSIONS:
            self._sessions.popitem(last=False)
        secret = secrets.token_urlsafe(32)
        self._sessions[_digest(secret)] = session
        return secret

    def find(self, secret: str, idle_s: float = IDLE_S, *, prolong: bool = True) -> Session | None:
        """The session with this secret; None if it has ended. `prolong`: it counts as used."""
        while self._sessions and self.left_s(next(iter(self._sessions.values()))) < -LONGEST_S:
            self._sessions.popitem(last=False)
        session = self._sessions.get(_digest(secret))
        if session is None or self.left_s(session) <= 0:
            return None
        if prolong:
            session.ends_s = min(self._clock() + idle_s, session.began_s + LONGEST_S)
            self._sessions.move_to_end(_digest(secret))
        return session

    def left_s(self, session: Session) -> float:
        """How long a session lasts without further activity."""
        return session.ends_s - self._clock()

    def end(self, secret: str) -> None:
        self._sessions.pop(_digest(secret), None)


def _digest(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


class SignInDelays:
    """Growing delays after wrong passwords, for each name."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` returns seconds."""
        self._clock = clock
        self._failures: FIFOCache[str, tuple[int, float]] = FIFOCache(MAX_SESSIONS)
        """Wrong passwords in a row, and the time of the last one."""

    def remaining_s(self, name: str) -> float:
        """How long to wait before the next attempt with this name."""
        count, last_s = self._failures.get(_key(name), (0, 0.0))
        if count < FREE_ATTEMPTS:
            return 0.0
        return max(0.0, last_s + DELAY_S.pause(count - FREE_ATTEMPTS) - self._clock())

    def failed(self, name: str) -> None:
        """Count a wrong password."""
        now = self._clock()
        count, last_s = self._failures.pop(_key(name), (0, now))
        self._failures[_key(name)] = (1 if now - last_s > FORGET_S else count + 1, now)

    def succeeded(self, name: str) -> None:
        """Forget the wrong passwords of this name."""
        self._failures.pop(_key(name), None)


def _key(name: str) -> str:
    return name.strip().casefold()[:256]
