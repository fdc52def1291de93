"""The answers to `static/forms.js`, and the pages that a session keeps for Back and reload.

The script gets JSON: `location` (go there), `status` (say this in the form), `page` (show this in
place of the view), or an error.
"""

from collections.abc import Callable

from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, RedirectResponse, Response

from meshpacs.common.errors import MeshError
from meshpacs.web.page.advice import advice_html, advice_text
from meshpacs.web.page.forms import ChangedMeanwhile, Doubt

ONCE = "x-form"
"""The header of the script's requests. Its random value stays the same if a form is sent again."""

LOST = "x-lost-forms"
"""The header with the values of `ONCE` of a form's unanswered attempts, before it was changed."""


class SecretPage(HTMLResponse):
    """An answer to a form that is shown once, and then forgotten."""


class LastPage(HTMLResponse):
    """An answer to a form after which the node restarts, so that it cannot be asked for."""


def for_script(request: Request, response: Response, kept_at: str = "") -> Response:
    """A handler's response as the script needs it, if the script has sent the request.

    `kept_at` is the address at which a page can be read; without one it is part of the answer.
    """
    if ONCE not in request.headers or not isinstance(response, RedirectResponse | HTMLResponse):
        return response
    if isinstance(response, RedirectResponse):
        body = {"location": response.headers["location"]}
    elif kept_at and not isinstance(response, LastPage):
        body = {"location": kept_at}
    else:
        body = {"page": bytes(response.body).decode()}
    answer = JSONResponse(body, headers={"Cache-Control": "no-store"})
    answer.raw_headers += [header for header in response.raw_headers if header[0] == b"set-cookie"]
    return answer


def error_fields(
    error: MeshError, language: str, url: Callable[[str], str] | None = None
) -> dict[str, object]:
    """An error for a script, as text and as HTML. `url` makes the addresses of links."""
    what, mend = (advice_html(language, text, url) for text in (error.what, error.mend))
    fields: dict[str, object] = {
        "what": advice_text(language, error.what),
        "mend": advice_text(language, error.mend),
        "html": f"<b>{what}</b> {mend}",
    }
    if isinstance(error, Doubt):
        fields["box"] = error.box
    return fields | ({"present": error.present} if isinstance(error, ChangedMeanwhile) else {})
