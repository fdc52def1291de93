"""`ViewHandler`: what happens around each view: access control, repeated forms and errors."""

import hashlib
from functools import partial
from urllib.parse import quote
from weakref import WeakValueDictionary

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from meshpacs.common.errors import LocalFault, MeshError, only_fault
from meshpacs.common.logger import log
from meshpacs.web.admin_json import EventStream, until_disconnect
from meshpacs.web.callers import (
    CALLER,
    SAFE_METHODS,
    Caller,
    is_from_other_site,
)
from meshpacs.web.error_responses import error_response
from meshpacs.web.page.advice import advice_text
from meshpacs.web.page.form_answers import LOST, ONCE, for_script
from meshpacs.web.page.forms import result_key
from meshpacs.web.page.view_base import (
    Effect,
    NeedsAdministrator,
    PageWriter,
    View,
    Views,
    address,
    caller_of,
    json_error,
    path_of,
    redirect,
    texts_of,
    wants_json,
)
from meshpacs.web.users import UserRole


def routes_of(views: Views, writer: PageWriter) -> list[Route]:
    """The routes of a part of the page, each behind the check of its caller."""
    return [
        Route(view.path, ViewHandler(view, writer), methods=[view.method]) for view in views.views()
    ]


class ViewHandler:
    """Checks the caller, calls a view, and shows its errors; no error ends the node."""

    def __init__(self, view: View, writer: PageWriter) -> None:
        self._view = view
        self._writer = writer
        self._turns: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        """By path, so that no other change comes between a form's comparison and its own."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        caller = self._writer.callers.find(scope)
        request = Request({**scope, CALLER: caller}, receive)
        response: ASGIApp | None = self._refusal(request, caller)
        if response is None and request.method == "GET":  # many views search the mesh
            response = await until_disconnect(receive, partial(self._answer, request))
        elif response is None:  # a change is completed even if its client leaves
            response = await self._submit(request, caller)
        if response is not None:
            await response(scope, receive, send)

    def _refusal(self, request: Request, caller: Caller | None) -> Response | None:
        role = self._view.role
        if request.method not in SAFE_METHODS and is_from_other_site(request.scope):
            error = LocalFault("The request came from another site's page.", "Use this page.")
            return self._writer.error(request, error, 403)
        if role is None:
            return None
        if caller is None:
            return self._ask_to_sign_in(request)
        if not caller.role.includes(role):
            return self._forbidden(request, role)
        return None

    def _forbidden(self, request: Request, needed: UserRole) -> Response:
        self._writer.callers.log_forbidden(f"{self._view.method} {self._view.path}")
        texts = texts_of(request)
        error = LocalFault(
            "This needs the role {role}, and you have the role {other}.",
            "An administrator can change that under Settings.",
        ).format(role=texts(f"roles.{needed}"), other=texts(f"roles.{caller_of(request).role}"))
        return self._writer.error(request, error, 403)

    def _ask_to_sign_in(self, request: Request) -> Response:
        if request.method == "GET" and not wants_json(request):
            return redirect(request, f"/sign-in?next={quote(path_of(request))}")
        if "text/html" not in request.headers.get("accept", ""):
            error = LocalFault("You are not signed in.", "Sign in, and try again.")
            return json_error(request, error, 401)
        values = {"next": "", "problem": texts_of(request)("sign_in.not_saved")}
        return self._writer.page(request, "sign_in.html", status=401, no_users=False, **values)

    async def _submit(self, request: Request, caller: Caller | None) -> ASGIApp:
        """Answer a POST. One of `forms.js` acts once, and a page that it leads to is kept."""
        if ONCE not in request.headers:
            return await self._answer_in_turn(request)

        async def act() -> Response:
            response = await self._answer_in_turn(request)
            assert isinstance(response, Response), "a stream cannot answer a form"
            return response

        if self._view.role is None or caller is None or caller.session is None:
            return for_script(request, await act())
        submissions = caller.session.submissions
        lost = (_key_of(request, once) for once in request.headers.get(LOST, "").split())
        if self._view.effect is not Effect.READS and any(map(submissions.outcome, lost)):
            error = LocalFault(
                "This form has already taken effect, without your latest changes.",
                "Check the result in another tab, and change it there. If you send the form again, "
                "it acts a second time.",
            )
            return self._writer.error(request, error, 400)
        key = _key_of(request, request.headers[ONCE])
        response = await submissions.once(key, act)
        is_kept = response.status_code < 400
        if is_kept and self._view.effect is Effect.CHANGES and (asking := result_key(request)):
            # Back must not ask again what has been answered.
            submissions.replace(asking, Response())
        return for_script(request, response, address(request, f"/result/{key}") if is_kept else "")

    async def _answer_in_turn(self, request: Request) -> ASGIApp:
        if self._view.effect is not Effect.CHANGES:
            return await self._answer(request)
        async with self._turns.setdefault(request.url.path, trio.Lock()):
            response = await self._answer(request)
        self._writer.node.context.checks.forget()  # the change may have fixed a problem
        return response

    async def _answer(self, request: Request) -> ASGIApp:
        try:
            response = await self._view.endpoint(request)
        except NeedsAdministrator:
            return self._forbidden(request, UserRole.ADMINISTRATOR)
        except Exception as error:
            fault = only_fault(error)
            if fault is None:
                log.exception("page_failed", path=self._view.path)
                fault = MeshError(
                    "The page failed because of an error in meshpacs.",
                    "The node's log has the details.",
                )
                return self._writer.error(request, fault, 500)
            return self._writer.error(request, fault, error_response(fault).status_code)
        if isinstance(response, EventStream):
            response.translate = partial(advice_text, texts_of(request).language)
        return response


def _key_of(request: Request, once: str) -> str:
    """The key under which a session keeps the outcome of a form with this value of `ONCE`."""
    return hashlib.sha256(f"{once} {path_of(request)}".encode()).hexdigest()[:24]
