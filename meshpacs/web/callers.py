"""Identifies the sender of a request: a user who is signed in, or an API client with a token."""

import base64
import binascii
from collections.abc import Callable
from urllib.parse import urlsplit

import trio
from starlette.datastructures import Headers
from starlette.requests import cookie_parser
from starlette.types import Scope

from meshpacs.common.acting_user import TOKEN_PREFIX, ActingUser, act_for, acting_user
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_LOGGED_REFUSALS
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen
from meshpacs.common.typed_keys import plain_key
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import NOT_ALLOWED, Event
from meshpacs.node.core.config import DEFAULTS, Config
from meshpacs.web.admin_authentication import ON_TOKEN
from meshpacs.web.proxy import PUBLIC_URL
from meshpacs.web.sessions import Session, Sessions
from meshpacs.web.tokens import TokenFile, TokenRole
from meshpacs.web.users import User, UserFile, UserRole

CALLER = "meshpacs.caller"
"""Key in a request's ASGI scope: its `Caller`."""

BACKGROUND = "x-background"
"""Header of requests that a page sends by itself. They do not prolong a session."""

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
"""Methods that change nothing (RFC 9110 9.2.1)."""

SAME_REFUSAL_S = 600.0
"""The same refusal is logged once in this time, so a client that retries cannot fill the disk."""


class Caller(Frozen):
    """The sender of a request."""

    name: str
    role: UserRole
    session: Session | None = None
    """The user's session; None for an API client."""


class Callers:
    """Everyone who may send requests to the page and to DICOMweb."""

    def __init__(
        self,
        tokens: TokenFile,
        users: UserFile,
        node: NodeId,
        config: Callable[[], Config] = lambda: DEFAULTS,
        audit: AuditLog | None = None,
    ) -> None:
        """`node` distinguishes the cookies of several nodes on one host."""
        self.users = users
        self.sessions = Sessions()
        self.cookie = cookie_name(node)
        self._tokens = tokens
        self._config = config
        self._audit = audit
        self._refusals: dict[str, set[tuple[str, str]]] = {}
        """Address and reason of the refusals that were logged recently, by the caller's name."""
        self._forget_s = 0.0

    @property
    def idle_s(self) -> float:
        return self._config().web_idle_minutes * 60.0

    def factor_state(self, user: User) -> str:
        """The state of a user's second factor under the present settings."""
        return user.factor_state(of_all=self._config().web_second_factor)

    def find(self, scope: Scope) -> Caller | None:
        """The sender of this request; None if unknown.

        The session cookie is ignored if another site's page caused the request and its method could
        change something (cross-site request forgery).
        """
        headers = Headers(scope=scope)
        # Without a known token it may be a user: some proxies pass on a password of their own.
        text = _token_text(headers.get("authorization", ""))
        token = self._tokens.find(text)
        address = (scope.get("client") or ("",))[0]
        caller = None
        if token is not None:
            client = ActingUser(TOKEN_PREFIX + token.name, address)
            if token.has_expired:
                self._log_refusal(Event.SIGNED_IN, client, "expired token")
            elif token.role is TokenRole.METRICS:
                self._log_refusal(Event.CHANGED, client, f"{NOT_ALLOWED}more than metrics")
            else:
                caller = Caller(token.name, UserRole(token.role))
        elif scope.get("method") in SAFE_METHODS or not is_from_other_site(scope):
            caller = self._signed_in(self.secret(headers), prolong=BACKGROUND not in headers)
            if text and caller is None:
                client = ActingUser(f"{TOKEN_PREFIX}?", address)
                self._log_refusal(Event.SIGNED_IN, client, "unknown token")
        if caller is not None and (on_token := scope.get("state", {}).get(ON_TOKEN)):
            on_token()
        if caller is not None:
            act_for(ActingUser((TOKEN_PREFIX if token else "") + caller.name, address))
        return caller

    def log_forbidden(self, route: str) -> None:
        """Log that the acting user may not use a route. `route` must not name a patient."""
        self._log_refusal(Event.CHANGED, acting_user(), NOT_ALLOWED + route)

    def _log_refusal(self, event: Event, user: ActingUser, why: str) -> None:
        if trio.current_time() >= self._forget_s:
            self._refusals = {}
            self._forget_s = trio.current_time() + SAME_REFUSAL_S
        logged = self._refusals.setdefault(user.name, set())
        if (user.address, why) not in logged and len(logged) < MAX_LOGGED_REFUSALS:
            logged.add((user.address, why))
            log.warning("web_caller_refused", user=user.name, host=user.address, why=why)
            if self._audit is not None:
                self._audit.note(event, user=user, detail=why, failed=True)

    def may_read_metrics(self, scope: Scope) -> bool:
        """Whether this request has any valid token, or comes from a user who is signed in."""
        token = self._tokens.find(_token_text(Headers(scope=scope).get("authorization", "")))
        if token is None or token.has_expired:
            return self.find(scope) is not None
        if on_token := scope.get("state", {}).get(ON_TOKEN):
            on_token()
        return True

    def may_monitor_clinics(self, scope: Scope) -> bool:
        """Whether a request may see other clinics' health, which they share for the technician."""
        token = self._tokens.find(_token_text(Headers(scope=scope).get("authorization", "")))
        if token is not None and not token.has_expired:
            return token.role is TokenRole.METRICS
        caller = self.find(scope)
        return caller is not None and caller.role.includes(UserRole.ADMINISTRATOR)

    def secret(self, headers: Headers) -> str:
        """The session's secret that the browser has sent, or an empty text."""
        return cookie_parser(headers.get("cookie", "")).get(self.cookie, "")

    def _signed_in(self, secret: str, *, prolong: bool) -> Caller | None:
        session = self.sessions.find(secret, self.idle_s, prolong=prolong) if secret else None
        if session is None:
            return None
        user = self.users.find(session.user)
        if user is None or user.secrets != session.secrets or self.factor_state(user) == "demanded":
            self.sessions.end(secret)
            return None
        return Caller(user.name, user.role, session)


def cookie_name(node: NodeId) -> str:
    """The name of the cookie with a session's secret."""
    return f"meshpacs-{node.hex()[:8]}"


def is_from_other_site(scope: Scope) -> bool:
    """Whether a page of another site caused a request, according to the browser's headers."""
    headers = Headers(scope=scope)
    if site := headers.get("sec-fetch-site"):
        return site not in ("same-origin", "none")
    # Browsers send that header only over TLS and to their own host, and old ones not at all.
    public = urlsplit(scope.get(PUBLIC_URL, "")).netloc.lower() or None
    own = (headers.get("host"), headers.get("x-forwarded-host"), public)
    origin = headers.get("origin")
    return origin is not None and urlsplit(origin).netloc not in own


def _token_text(authorization: str) -> str:
    """The token in an Authorization header (RFC 6750 2.1, RFC 7617); empty if there is none."""
    scheme, _, credentials = authorization.strip().partition(" ")
    if scheme.lower() == "bearer":
        return plain_key(credentials.encode("latin-1", "replace").decode(errors="ignore"))
    if scheme.lower() != "basic":
        return ""
    try:
        decoded = base64.b64decode(credentials.strip(), validate=True).decode()
    except (binascii.Error, ValueError):
        return ""
    return plain_key(decoded.partition(":")[2])
