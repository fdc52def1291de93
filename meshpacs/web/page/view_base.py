"""The base of all views of the page: their routes, rendering and answers."""

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from enum import Enum, auto
from functools import cache, partial
from pathlib import Path
from typing import Protocol, TypeVar

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.requests import Request
from starlette.responses import FileResponse, HTMLResponse, JSONResponse, RedirectResponse, Response
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_REPORT_CHARACTERS
from meshpacs.common.structs import Frozen
from meshpacs.dataset.person_names import person_name
from meshpacs.features.migration.wording import migration_findings
from meshpacs.features.research.collections.wording import opt_out_findings, request_findings
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.corrections.wording import correction_findings, version_findings
from meshpacs.node.erasure.wording import erasure_findings, plan_findings
from meshpacs.node.membership.wording import departure_findings
from meshpacs.node.restrictions.wording import restriction_doubts, restriction_findings
from meshpacs.web.admin_authentication import read_body
from meshpacs.web.callers import (
    BACKGROUND,
    CALLER,
    Caller,
    Callers,
)
from meshpacs.web.page.advice import advice_html
from meshpacs.web.page.form_answers import SecretPage, error_fields
from meshpacs.web.page.forms import invalid_form, judged
from meshpacs.web.page.guides import guide_for
from meshpacs.web.page.texts import Texts, languages, preferred_language, texts_in
from meshpacs.web.sessions import Session
from meshpacs.web.users import User, UserRole
from meshpacs.web.viewer_package import ViewerFiles

STATIC = Path(__file__).parent / "static"

TEMPLATES = Environment(
    loader=PackageLoader("meshpacs.web.page"),
    autoescape=True,
    trim_blocks=True,
    lstrip_blocks=True,
    undefined=StrictUndefined,
)

FINDINGS = (
    restriction_doubts, restriction_findings, erasure_findings, plan_findings,
    departure_findings, correction_findings, version_findings, opt_out_findings,
    migration_findings, request_findings,
)  # fmt: skip
"""Functions that templates share with the commands, so that both report the same findings."""

TEMPLATES.globals |= {"readable": person_name, "judged": judged}
TEMPLATES.globals |= {function.__name__: function for function in FINDINGS}

LANGUAGE_COOKIE = "meshpacs-language"

HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; "
    "worker-src 'self'; style-src 'self'; img-src 'self' blob: data:; media-src 'self' blob:; "
    "frame-src blob:; object-src blob:; connect-src 'self' blob:; form-action 'self'; "
    "frame-ancestors 'none'; base-uri 'none'",
    "Referrer-Policy": "same-origin",  # with no-referrer, forms would not send their Origin
    "X-Content-Type-Options": "nosniff",
}
"""The security headers of all views.

The page loads nothing from other sites, runs no inline scripts, and is never cached.
"""


MEDIA_TYPES = {
    ".css": "text/css; charset=utf-8", ".html": "text/html; charset=utf-8",
    ".ico": "image/x-icon", ".js": "text/javascript; charset=utf-8", ".json": "application/json",
    ".mjs": "text/javascript; charset=utf-8", ".png": "image/png", ".svg": "image/svg+xml",
    ".jsonc": "application/json", ".txt": "text/plain; charset=utf-8",
    ".wasm": "application/wasm", ".woff2": "font/woff2",
}  # fmt: skip
"""Browsers insist on these media types. The system's table, as on Windows, may be wrong."""

KEEP_STATIC = "private, max-age=31536000, immutable"
"""Static files are cached for a year, as their addresses contain `static_digest`."""


JSON_BYTES = 12 * MAX_REPORT_CHARACTERS
"""Maximum size of a script's request: a report, at up to six bytes a character, and its views."""


class OfUser(Protocol):
    @property
    def user(self) -> str: ...


Own = TypeVar("Own", bound=OfUser)
Endpoint = TypeVar("Endpoint", bound=Callable[..., Awaitable[ASGIApp]])


class Effect(Enum):
    """What a POST route does. It says whether a form that was open for a while can do harm."""

    CHANGES = auto()
    """It changes or decides something, with `Form.merged` or `Form.check`; one at a time."""
    ADDS = auto()
    """It adds something or starts work, and replaces nothing that a colleague has done."""
    READS = auto()


class View(Frozen):
    """One route of the page."""

    path: str
    endpoint: Callable[[Request], Awaitable[ASGIApp]]
    """Returns the response. A `MeshError` is shown to the user."""
    method: str = "GET"
    role: UserRole | None = UserRole.VIEWER
    """The lowest role that may use the route; None: everybody, without signing in."""
    effect: Effect = Effect.CHANGES
    """Only for POST."""


class PageWriter:
    """Writes views from the templates in `templates/`."""

    def __init__(
        self, node: WholeNode, callers: Callers, viewer_files: ViewerFiles | None = None
    ) -> None:
        """`node` gives the clinic's name for the header."""
        self.node = node
        self.callers = callers
        self.viewer_files = viewer_files or ViewerFiles(Path())
        """The full viewer, if there is one."""
        self.todo_counts: dict[UserRole, int] = {}
        """The last count of "To do" for each role. Writing a page never counts."""

    @property
    def start(self) -> str:
        """The path of the first view.

        On a researcher's node, which gets no studies from clinics, that is the collections.
        """
        return "/collections" if self.node.is_researcher else "/studies"

    def write(self, request: Request, template: str, **values: object) -> str:
        """Write a template, a whole page or a part of one, as HTML.

        Besides the values of `render` it has `clinic` (this node's name), `clinics` (their
        number), `requested` (its decision about each request), `start`, `has_collections`
        (projects), `has_cases` (communities), `can_render` (the `pixel` extra is installed),
        `full_viewer` (whether there is one), `guide` (what "Help" opens), and
        `take_confirmation` (returns the text of `done`, once).
        """
        read = self.node.datasets.all()
        shared = {
            "clinic": self.node.names().get(self.node.node, ""),
            "clinics": self.node.member_count(),
            "requested": [
                collection.state.decision
                for collection in self.node.collections.all()
                if collection.is_source
            ],
            "has_questions": self.node.questions.are_offered(),
            "count_questions": self.node.questions.count,
            "todo_counts": self.todo_counts,
            "start": self.start,
            "guide": guide_for(path_of(request)),
            "has_collections": any(not collection.definition.community for collection in read),
            "has_cases": any(collection.definition.community for collection in read),
            "can_render": bool(self.node.renderable),
            "full_viewer": self.viewer_files.package is not None,
            "take_confirmation": partial(_take_confirmation, request),
        }
        return render(request, template, **(shared | values))

    def page(
        self, request: Request, template: str, *, status: int = 0, **values: object
    ) -> HTMLResponse:
        """Write a whole page. The default status is 400 if it shows an `error`, else 200."""
        status = status or (400 if values.get("error") else 200)
        return HTMLResponse(self.write(request, template, **values), status, HEADERS)

    def secret_page(self, request: Request, template: str, **values: object) -> SecretPage:
        """Answer a form with a page that has a secret, and is therefore shown only once."""
        return SecretPage(self.write(request, template, **values), 200, HEADERS)

    def error(self, request: Request, error: MeshError, status: int) -> Response:
        """Answer with an error. A view calls this only for another status than that of `raise`."""
        if wants_json(request):
            return json_error(request, error, status)
        return self.page(request, "error.html", status=status, error=error)


class Views:
    """A part of the page. Its methods with `@get` or `@post` are routes; `app.py` lists it."""

    def __init__(self, writer: PageWriter) -> None:
        self._writer = writer
        self._node = writer.node

    def _user(self, request: Request) -> User | None:
        """The signed-in user; None for an API client."""
        caller = caller_of(request)
        return self._writer.callers.users.find(caller.name) if caller.session else None

    def views(self) -> Iterator[View]:
        """The routes, in the order of the methods."""
        for name, function in vars(type(self)).items():
            for path, method, role, effect in getattr(function, "routes", ()):
                yield View(path, getattr(self, name), method, role, effect)


def get(
    path: str,
    role: UserRole | None = UserRole.VIEWER,
    effect: Effect = Effect.CHANGES,
    *,
    method: str = "GET",
) -> Callable[[Endpoint], Endpoint]:
    """Make a method of `Views` a route; `View` explains the arguments."""

    def mark(endpoint: Endpoint) -> Endpoint:
        vars(endpoint).setdefault("routes", []).append((path, method, role, effect))
        return endpoint

    return mark


post = partial(get, method="POST")


def render(request: Request, template: str, **values: object) -> str:
    """Write a template, with the values that need no node.

    These are `t` (texts), `advice` (a sentence of the node in the user's language), `url` (path to
    address), `static` (file to address), `caller`, `languages`, and `to_todo` (the query with
    which a form returns to "To do").
    """
    texts = texts_of(request)
    caller = request.scope.get(CALLER)
    url = partial(address, request)
    shared = {
        "t": texts,
        "advice": partial(advice_html, texts.language, url=_advice_links(request)),
        "url": url,
        "static": lambda name: url(f"/static/{static_digest()}/{name}"),
        "caller": caller,
        "languages": languages(),
        "path": path_of(request),
        "to_todo": "?todo" if is_from_todo(request) else "",
        "shown_by_get": request.method == "GET",  # else the address alone shows nothing
    }
    return TEMPLATES.get_template(template).render(shared | values)


def _advice_links(request: Request) -> Callable[[str], str] | None:
    """What makes the addresses of links in advice; None if the user may not follow them."""
    caller = request.scope.get(CALLER)
    may_follow = caller is not None and caller.role == UserRole.ADMINISTRATOR
    return partial(address, request) if may_follow else None


def address(request: Request, path: str) -> str:
    """The address of a path of the page, which may be behind a proxy with a prefix."""
    return f"{request.scope.get('root_path', '')}{path}"


def path_of(request: Request) -> str:
    """The path and query that a request came to, without a proxy's prefix."""
    query = f"?{request.url.query}" if request.url.query else ""
    return str(request.scope["path"]).removeprefix(request.scope.get("root_path", "")) + query


def redirect(request: Request, path: str) -> RedirectResponse:
    """Send the browser to another view, after a form."""
    return RedirectResponse(address(request, path), 303, HEADERS)


def done(request: Request, path: str, key: str, /, **values: object) -> RedirectResponse:
    """Like `redirect`; the view then confirms the form's result, once, with the text `key`."""
    if session := caller_of(request).session:
        session.confirmation = texts_of(request)(key, **values)
    return redirect(request, path)


def _take_confirmation(request: Request) -> str:
    caller = request.scope.get(CALLER)
    if caller is None or caller.session is None or BACKGROUND in request.headers:
        return ""
    text: str = caller.session.confirmation
    caller.session.confirmation = ""
    return text


def status_answer(text: str) -> Response:
    """Answer a form with a sentence that appears in it. The view stays as it is."""
    return JSONResponse({"status": text}, headers=HEADERS)


def is_from_todo(request: Request) -> bool:
    """Whether the user has come from "To do", and returns there once the item is settled."""
    return "todo" in request.query_params


@cache
def static_digest() -> str:
    """A digest of all files in `static/`, so that browsers can cache them for long.

    It is a part of the path, and so also of the addresses of modules that a script imports.
    """
    digest = hashlib.sha256()
    for file in sorted(STATIC.rglob("*.*")):
        digest.update(file.read_bytes())
    return digest.hexdigest()[:12]


def texts_of(request: Request) -> Texts:
    """The texts in the language of the request's user."""
    chosen = request.cookies.get(LANGUAGE_COOKIE, "")
    return texts_in(preferred_language(chosen, request.headers.get("accept-language", "")))


def caller_of(request: Request) -> Caller:
    """The sender of a request to a view that needs a role."""
    caller = request.scope[CALLER]
    assert isinstance(caller, Caller)
    return caller


class Unsearched(Frozen):
    """Why studies may have been skipped on the way to the next unread one, as sentences."""

    reasons: tuple[str, ...]


def unsearched_in(request: Request) -> tuple[str, ...]:
    """The reasons of the `Unsearched` that the address names, if the session has it."""
    session = caller_of(request).session
    kept = session.kept(request.query_params.get("unsearched", "")) if session else None
    return kept.reasons if isinstance(kept, Unsearched) else ()


def session_of(caller: Caller) -> Session:
    """The session of a user.

    Raises:
        LocalFault: the caller is an API client.
    """
    if caller.session is None:
        raise LocalFault("This needs a browser.", "API clients use DICOMweb.")
    return caller.session


async def read_own_json(request: Request, kind: type[Own]) -> Own:
    """Read what a script has sent for a user. Another one may have signed in from another tab.

    Raises:
        LocalFault: the body is too large, invalid, or another user's.
    """
    try:
        body = msgspec.json.decode(await read_body(request.receive, JSON_BYTES), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise invalid_form() from error
    if body.user != caller_of(request).name:
        raise LocalFault("You are not signed in.", "Sign in, and try again.")
    return body


class NeedsAdministrator(Exception):
    """Raised by a view that is open to staff, if this request goes beyond what they may do."""


def json_error(request: Request, error: MeshError, status: int) -> Response:
    """An error for a script of the page."""
    fields = error_fields(error, texts_of(request).language, _advice_links(request))
    return JSONResponse(fields, status, HEADERS)


def wants_json(request: Request) -> bool:
    """Whether the request comes from a script of the page, which shows errors itself."""
    return "application/json" in request.headers.get("accept", "")


def media_type_of(name: str) -> str:
    """The media type of a file of the page or the full viewer."""
    return MEDIA_TYPES.get(Path(name).suffix, "application/octet-stream")


class KeptFiles(StaticFiles):
    """Style sheets and scripts, which browsers keep."""

    def file_response(self, *args: object, **options: object) -> Response:
        """Answer with a file."""
        response = super().file_response(*args, **options)  # type: ignore[arg-type]
        response.headers["Cache-Control"] = KEEP_STATIC
        if isinstance(response, FileResponse):
            response.headers["Content-Type"] = media_type_of(str(response.path))
        return response


def csv_delimiter(request: Request) -> str:
    """The CSV delimiter for the user's language.

    Spreadsheets expect a semicolon where the comma is the decimal point.
    """
    return ";" if "," in texts_of(request).decimal(0) else ","
