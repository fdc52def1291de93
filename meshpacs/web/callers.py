"""Finds out who sends a request: a user who is signed in, or an API client with a token."""

import base64
import binascii
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.requests import cookie_parser
from starlette.types import Scope

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen
from meshpacs.web.admin_authentication import ON_TOKEN
from meshpacs.web.proxy import PUBLIC_URL
from meshpacs.web.sessions import Session, Sessions
from meshpacs.web.tokens import TokenFile, TokenRole
from meshpacs.web.users import UserFile, UserRole

CALLER = "meshpacs.caller"
"""Key in a request's ASGI scope: its `Caller`."""

BACKGROUND = "x-background"
"""Header of requests that a page sends by itself. They do not prolong a session."""

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
"""Methods that change nothing (RFC 9110 9.2.1)."""


class Caller(Frozen):
    """The sender of a request."""

    name: str
    role: UserRole
    session: Session | None = None
    """The user's session; None for an API client."""


class Callers:
    """Everyone who may send requests to the page and to DICOMweb."""

    def __init__(self, tokens: TokenFile, users: UserFile, node: NodeId) -> None:
        """`node` distinguishes the cookies of several nodes on one host."""
        self.users = users
        self.sessions = Sessions()
        self.cookie = cookie_name(node)
        self._tokens = tokens

    def find(self, scope: Scope) -> Caller | None:
        """The sender of this request; None if unknown.

        A request with a cookie that another site's page has caused has no caller if it could change
        something.
        """
        headers = Headers(scope=scope)
        # Without a known token it may be a user: some proxies pass on a password of their own.
        token = self._tokens.find(_token_text(headers.get("authorization", "")))
        caller = None
        if token is not None:
            if token.role is not TokenRole.METRICS:
                caller = Caller(token.name, UserRole(token.role))
        elif scope.get("method") in SAFE_METHODS or not is_from_other_site(scope):
            caller = self._signed_in(self.secret(headers), prolong=BACKGROUND not in headers)
        if caller is not None and (on_token := scope.get("state", {}).get(ON_TOKEN)):
            on_token()
        if caller is not None:
            act_for(ActingUser(caller.name, (scope.get("client") or ("",))[0]))
        return caller

    def may_read_metrics(self, scope: Scope) -> bool:
        """Whether this request has any valid token, or is of a user who is signed in."""
        token = self._tokens.find(_token_text(Headers(scope=scope).get("authorization", "")))
        if token is not None and (on_token := scope.get("state", {}).get(ON_TOKEN)):
            on_token()
        return token is not None or self.find(scope) is not None

    def secret(self, headers: Headers) -> str:
        """The session's secret that the browser has sent, or an empty text."""
        return cookie_parser(headers.get("cookie", "")).get(self.cookie, "")

    def _signed_in(self, secret: str, *, prolong: bool) -> Caller | None:
        session = self.sessions.find(secret, prolong=prolong) if secret else None
        if session is None:
            return None
        user = self.users.find(session.user)
        if user is None or user.password != session.password:  # removed, or a new password
            self.sessions.end(secret)
            return None
        return Caller(user.name, user.role, session)


def cookie_name(node: NodeId) -> str:
    """The name of the cookie with a session's secret."""
    return f"meshpacs-{node.hex()[:8]}"


def is_from_other_site(scope: Scope) -> bool:
    """Whether a page of another site has caused a request, as far as the browser says so."""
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
        return credentials.strip()
    if scheme.lower() != "basic":
        return ""
    try:
        decoded = base64.b64decode(credentials.strip(), validate=True).decode()
    except (binascii.Error, ValueError):
        return ""
    return decoded.partition(":")[2]
