"""The views with which a user signs in and out, and chooses a language."""

import hashlib
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import segno
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.logger import log
from meshpacs.node.audit.messages import SIGNED_OUT, Event
from meshpacs.web import second_factor
from meshpacs.web.callers import CALLER
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.texts import languages
from meshpacs.web.page.view_base import (
    HEADERS,
    LANGUAGE_COOKIE,
    Effect,
    PageWriter,
    Views,
    address,
    caller_of,
    done,
    get,
    post,
    redirect,
    session_of,
    texts_of,
)
from meshpacs.web.sessions import Sessions, SignInDelays
from meshpacs.web.users import User, change_user, password_is_right, use_code

START = "/studies"
"""The first view after signing in."""

PASSWORDS_AT_ONCE = 2
"""Passwords that are checked at the same time; each check takes 64 MiB of memory."""

CODE_WAIT_S = 600.0
"""The time between password and code; enough to install an app."""

YEAR_S = 365 * 24 * 3600


class SignIn(Views):
    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._callers = writer.callers
        self._delays = SignInDelays()
        self._code_delays = SignInDelays()
        """The delays after wrong codes.

        They are kept apart from those for passwords, because a correct password must not allow
        further guesses of the code.
        """
        self._tickets = Sessions()
        """Sign-ins that have the right password, and wait for the code."""
        self._comparing = trio.CapacityLimiter(PASSWORDS_AT_ONCE)

    @get("/", role=None)
    async def start(self, request: Request) -> Response:
        return redirect(request, self._writer.start)

    @post("/language", role=None, effect=Effect.READS)
    async def language(self, request: Request) -> Response:
        return await choose_language(request)

    @get("/sign-in", role=None)
    async def form(self, request: Request) -> Response:
        """Ask for name and password."""
        why = texts_of(request)("sign_in.saved") if "saved" in request.query_params else ""
        return self._form(request, _local_path(request.query_params.get("next", "")), why)

    @post("/sign-in", role=None, effect=Effect.ADDS)
    async def sign_in(self, request: Request) -> Response:
        """Begin a session, or say what is wrong."""
        form = await read_form(request)
        name = form.get("name", "")
        to = _local_path(form.get("next", ""))
        if delay := _delay(self._delays, name):
            return self._writer.error(request, delay, 429)
        user = await self._is_right(request, name, form.get("password", ""))
        if user is None:
            wrong = LocalFault("The name or the password is wrong.")
            return self._writer.error(request, wrong, 403)
        if self._callers.factor_state(user) == "none":
            return self._admit(request, user, to)
        proof = request.cookies.get(_browser_cookie(user), "")
        if user.totp_key and second_factor.is_remembered(user.secrets, proof, wall_us() // SECOND):
            return self._admit(request, user, to, "in a remembered browser")
        ticket = self._tickets.begin(user.name, user.secrets, CODE_WAIT_S)
        return self._code_form(request, user, ticket, to)

    @post("/sign-in/code", role=None, effect=Effect.ADDS)
    async def check_code(self, request: Request) -> Response:
        """The second step of a sign-in. A user's first code completes the set-up of the app."""
        form = await read_form(request)
        ticket = form.get("ticket", "")
        to = _local_path(form.get("next", ""))
        waiting = self._tickets.find(ticket, prolong=False)
        user = self._callers.users.find(waiting.user) if waiting else None
        if waiting is None or user is None or user.secrets != waiting.secrets:
            return self._form(request, to, texts_of(request)("sign_in.again"), 403)
        if delay := _delay(self._code_delays, user.name):
            return self._writer.error(request, delay, 429)
        self._code_delays.failed(user.name)
        act_for(_person(request, user.name))
        key = user.totp_key or second_factor.key_from(ticket)
        now_s = wall_us() // SECOND
        step = second_factor.step_of(key, form.get("code", ""), now_s)
        use = partial(use_code, self._callers.users.file, user, key, step)
        if not step or (proven := await trio.to_thread.run_sync(use)) is None:
            why = "used" if step else "wrong"
            log.warning("code_refused", user=user.name, why=why)
            self._node.audit.note(Event.SIGNED_IN, detail=f"{why} code", failed=True)
            return self._writer.error(request, _code_error(is_used=bool(step)), 403)
        self._code_delays.succeeded(user.name)
        self._tickets.end(ticket)
        response = self._admit(request, proven, to, "with a code")
        if "remember" in form:
            proof = second_factor.browser_proof(proven.secrets, now_s)
            options = _private(request, "/sign-in")
            response.set_cookie(_browser_cookie(user), proof, second_factor.REMEMBER_S, **options)
        return response

    def _code_form(self, request: Request, user: User, ticket: str, to: str) -> Response:
        values = {"next": to, "ticket": ticket, "new_key": ""}
        if not user.totp_key:
            key = second_factor.key_from(ticket)
            clinic = self._node.names().get(self._node.node, "")
            code = segno.make(second_factor.key_uri(key, user.name, f"meshpacs {clinic}"))
            values |= {"new_key": key, "picture": code.svg_data_uri(scale=4, light="white")}
        return self._writer.page(request, "sign_in_code.html", status=200, **values)

    def _admit(self, request: Request, user: User, to: str, how: str = "") -> Response:
        log.info("signed_in", user=user.name)
        self._node.audit.note(Event.SIGNED_IN, user=_person(request, user.name), detail=how)
        response = redirect(request, self._writer.start if to == START else to)
        return self._with_session(request, user, response)

    async def _is_right(self, request: Request, name: str, password: str) -> User | None:
        """The user with this name and password.

        Otherwise returns None, and counts a failed attempt.
        """
        user = self._callers.users.find(name)
        self._delays.failed(name)  # before the comparison, so that attempts at the same time count
        right = await trio.to_thread.run_sync(
            password_is_right, user, password, limiter=self._comparing
        )
        if right:
            self._delays.succeeded(name)
            return user
        log.warning("password_refused")  # no name: it may be a mistyped password
        if user is not None:
            self._node.audit.note(Event.SIGNED_IN, user=_person(request, user.name), failed=True)
        return None

    def _with_session(self, request: Request, user: User, response: Response) -> Response:
        before = self._callers.secret(request.headers)
        secret = self._callers.sessions.begin(user.name, user.secrets, self._callers.idle_s, before)
        response.set_cookie(self._callers.cookie, secret, **_private(request, "/"))
        return response

    def _form(self, request: Request, to: str, problem: str = "", status: int = 200) -> Response:
        no_users = self._callers.users.empty
        return self._writer.page(
            request, "sign_in.html", status=status, next=to, problem=problem, no_users=no_users
        )

    @post("/sign-out", role=None, effect=Effect.ADDS)
    async def sign_out(self, request: Request) -> Response:
        if (caller := request.scope[CALLER]) and caller.session:
            log.info("signed_out", user=caller.name)
            self._node.audit.note(Event.SIGNED_IN, detail=SIGNED_OUT)
        self._callers.sessions.end(self._callers.secret(request.headers))
        response = redirect(request, "/sign-in")
        response.delete_cookie(self._callers.cookie, path=address(request, "/"))
        return response

    @get("/session", role=None)
    async def session(self, request: Request) -> Response:
        """Tell `session.js` which user is signed in, and for how much longer."""
        state = {"user": None, "left_s": 0.0}
        if caller := request.scope[CALLER]:
            left_s = self._callers.sessions.left_s(caller.session) if caller.session else YEAR_S
            state = {"user": caller.name, "left_s": left_s}
        texts = {key: texts_of(request)(f"sign_in.{key}") for key in ("ended", "unreachable")}
        return JSONResponse({**state, "texts": texts}, headers=HEADERS)

    @get("/password")
    async def password_form(self, request: Request) -> Response:
        """Ask for the old and the new password."""
        return self._writer.page(request, "password.html")

    @post("/password", effect=Effect.ADDS)
    async def change_password(self, request: Request) -> Response:
        """Give the user another password. All sessions end but this one.

        An old form replaces no newer password, because it must have the present one.
        """
        session_of(caller_of(request))  # else a token of the same name would replace the code
        form = await read_form(request)
        name = caller_of(request).name
        password = form.get("new", "")
        check_repeated(password, form.get("repeated", password))
        if delay := _delay(self._delays, name):
            return self._writer.error(request, delay, 429)
        if not await self._is_right(request, name, form.get("old", "")):
            return self._writer.error(request, LocalFault("The current password is wrong."), 403)
        change = partial(change_user, self._callers.users.file, name, password=password)
        user = await trio.to_thread.run_sync(change, limiter=self._comparing)
        response = done(request, self._writer.start, "sign_in.changed")
        return self._with_session(request, user, response)


def check_repeated(password: str, repeated: str) -> None:
    """Raise `LocalFault` if a new password was not typed alike in both fields."""
    if password != repeated:
        raise LocalFault("The two passwords differ.", "Type them again.")


async def choose_language(request: Request) -> Response:
    """Remember the language of this browser."""
    form = await read_form(request)
    if form.get("language") not in languages():
        raise LocalFault("This language is not available.", "Choose another one.")
    response = redirect(request, _local_path(form.get("next", "")))
    response.set_cookie(
        LANGUAGE_COOKIE,
        form["language"],
        max_age=YEAR_S,
        path=address(request, "/"),
        samesite="lax",
    )
    return response


def _delay(delays: SignInDelays, name: str) -> LocalFault | None:
    """The error that says how long to wait after wrong attempts; None if not at all."""
    wait_s = delays.remaining_s(name)
    if wait_s <= 0:
        return None
    return LocalFault("Too many attempts.", "Try again in {n} s.").format(n=int(wait_s) + 1)


def _code_error(*, is_used: bool) -> LocalFault:
    if is_used:
        return LocalFault("This code was already used.", "Wait for the next one.")
    return LocalFault(
        "The code is wrong.",
        "If this keeps happening, check the clocks of the phone and of the node's host.",
    )


def _browser_cookie(user: User) -> str:
    """The name of the cookie that lets this user skip the code.

    Each user has their own, because users may share a browser.
    """
    return f"meshpacs-known-{hashlib.sha256(user.credential.encode()).hexdigest()[:8]}"


def _private(request: Request, path: str) -> dict[str, Any]:
    """The options of a cookie with a secret."""
    secure = "https" in (request.url.scheme, request.headers.get("x-forwarded-proto"))
    return {"path": address(request, path), "secure": secure, "httponly": True, "samesite": "lax"}


def _person(request: Request, name: str) -> ActingUser:
    return ActingUser(name, request.client.host if request.client else "")


def _local_path(path: str) -> str:
    """The path if it belongs to this page, else the first view."""
    # Browsers read a backslash as a slash, and `//host` as another server.
    parts = urlsplit(path.replace("\\", "/"))
    return path if path.startswith("/") and not (parts.scheme or parts.netloc) else START
