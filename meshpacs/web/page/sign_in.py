"""The views with which a user signs in and out, and chooses a language."""

from functools import partial
from urllib.parse import urlsplit

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.errors import LocalFault
from meshpacs.common.logger import log
from meshpacs.node.audit.messages import Event
from meshpacs.web.page.texts import languages
from meshpacs.web.page.view_base import (
    LANGUAGE_COOKIE,
    PageWriter,
    Views,
    address,
    caller_of,
    get,
    post,
    read_form,
    redirect,
    texts_of,
)
from meshpacs.web.sessions import SignInDelays
from meshpacs.web.users import User, change_user, password_is_right

START = "/studies"
"""The first view after signing in."""

PASSWORDS_AT_ONCE = 2
"""Passwords that are checked at the same time; each check takes 64 MiB of memory."""

YEAR_S = 365 * 24 * 3600


class SignIn(Views):
    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._callers = writer.callers
        self._delays = SignInDelays()
        self._comparing = trio.CapacityLimiter(PASSWORDS_AT_ONCE)

    @get("/", role=None)
    async def start(self, request: Request) -> Response:
        return redirect(request, self._writer.start)

    @post("/language", role=None)
    async def language(self, request: Request) -> Response:
        return await choose_language(request)

    @get("/sign-in", role=None)
    async def form(self, request: Request) -> Response:
        """Ask for name and password."""
        return self._form(request, _local_path(request.query_params.get("next", "")))

    @post("/sign-in", role=None)
    async def sign_in(self, request: Request) -> Response:
        """Begin a session, or say what is wrong."""
        form = await read_form(request)
        name, to, texts = form.get("name", ""), _local_path(form.get("next", "")), texts_of(request)
        if problem := self._delay(request, name):
            return self._form(request, to, name, problem, 429)
        user = await self._is_right(request, name, form.get("password", ""))
        if user is None:
            return self._form(request, to, name, texts("sign_in.wrong"), 403)
        log.info("signed_in", user=user.name)
        self._node.audit.note(Event.SIGNED_IN, user=_person(request, user.name))
        return self._signed_in(request, user, to)

    def _delay(self, request: Request, name: str) -> str:
        """How long to wait after wrong passwords, as a sentence; empty if not at all."""
        wait = self._delays.remaining_s(name)
        return texts_of(request)("sign_in.wait", n=int(wait) + 1) if wait > 0 else ""

    async def _is_right(self, request: Request, name: str, password: str) -> User | None:
        """The user with this name and password; None counts as a wrong attempt."""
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

    def _signed_in(self, request: Request, user: User, to: str) -> Response:
        response = redirect(request, self._writer.start if to == START else to)
        secure = "https" in (request.url.scheme, request.headers.get("x-forwarded-proto"))
        response.set_cookie(
            self._callers.cookie,
            self._callers.sessions.begin(user.name, user.password),
            path=address(request, "/"),
            secure=secure,
            httponly=True,
            samesite="lax",
        )
        return response

    def _form(
        self, request: Request, to: str, name: str = "", problem: str = "", status: int = 200
    ) -> Response:
        return self._writer.page(
            request,
            "sign_in.html",
            status=status,
            next=to,
            name=name,
            problem=problem,
            no_users=self._callers.users.empty,
        )

    @post("/sign-out", role=None)
    async def sign_out(self, request: Request) -> Response:
        self._callers.sessions.end(self._callers.secret(request.headers))
        response = redirect(request, "/sign-in")
        response.delete_cookie(self._callers.cookie, path=address(request, "/"))
        return response

    @get("/password")
    async def password_form(self, request: Request) -> Response:
        """Ask for the old and the new password."""
        return self._writer.page(request, "password.html", problem="")

    @post("/password")
    async def change_password(self, request: Request) -> Response:
        """Give the user another password. All sessions end but this one."""
        form, name = await read_form(request), caller_of(request).name
        if problem := self._delay(request, name):
            return self._writer.page(request, "password.html", problem=problem, status=429)
        if not await self._is_right(request, name, form.get("old", "")):
            problem = texts_of(request)("sign_in.old_wrong")
            return self._writer.page(request, "password.html", problem=problem, status=403)
        change = partial(change_user, self._callers.users.file, name, password=form.get("new", ""))
        user = await trio.to_thread.run_sync(change, limiter=self._comparing)
        return self._signed_in(request, user, START)


async def choose_language(request: Request) -> Response:
    """Remember the language of this browser."""
    form = await read_form(request)
    if form.get("language") not in languages():
        raise LocalFault("There are no texts in this language.", "Choose another one.")
    response = redirect(request, _local_path(form.get("next", "")))
    response.set_cookie(
        LANGUAGE_COOKIE,
        form["language"],
        max_age=YEAR_S,
        path=address(request, "/"),
        samesite="lax",
    )
    return response


def _person(request: Request, name: str) -> ActingUser:
    return ActingUser(name, request.client.host if request.client else "")


def _local_path(path: str) -> str:
    """The path if it belongs to this page, else the first view."""
    # Browsers read a backslash as a slash, and `//host` as another server.
    parts = urlsplit(path.replace("\\", "/"))
    return path if path.startswith("/") and not (parts.scheme or parts.netloc) else START
