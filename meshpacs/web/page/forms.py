"""Reads the page's forms, and keeps a form that was open for a while from undoing others' work.

`static/forms.js` sends every form, and `ViewHandler` lets a repeat act once. A handler that
changes something does one of two things. One that edits values saves `form.merged(present)`. One
that decides or confirms calls `form.check(state)`, and its template has `{{ judged(state) }}`.
Handlers raise their errors: the script shows them in the form, which keeps its text.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import TypeVar
from urllib.parse import parse_qsl

import msgspec
from markupsafe import Markup
from starlette.datastructures import ImmutableMultiDict
from starlette.requests import Request

from meshpacs.common.addresses import ip_version
from meshpacs.common.errors import LocalFault
from meshpacs.common.phrases import phrase
from meshpacs.typed.days import read_day
from meshpacs.web.admin_authentication import read_body

SHOWN = "_shown"
"""The field in which `forms.js` sends the old texts of the fields that the user has changed."""

JUDGED = "_judged"
"""The field with the digest of the state that a decision was shown."""

Choice = TypeVar("Choice")

Texts = dict[str, str | None]
"""Texts by the name of their field. None stands for a box that is not ticked."""


class ChangedMeanwhile(LocalFault):
    """Somebody else has given other values to fields that the user has changed, too."""

    def __init__(self, present: Texts) -> None:
        """`forms.js` lists the `present` values by their labels; the next submit overrules them."""
        super().__init__(
            "Nothing was saved, because somebody else has changed the same.",
            "Save again to replace that with your entry.",
        )
        self.present = present


class Doubt(LocalFault):
    """A warning about typed values, which the user can overrule with the box named `box`.

    The template has that box in an element with `data-doubt`, which the warning brings into view.
    """

    def __init__(self, warning: LocalFault, box: str) -> None:
        super().__init__(warning.what, warning.mend)
        self.box = box


class Form(ImmutableMultiDict[str, str]):
    """The fields of a form. If one is repeated, its last value counts; `filled` returns all."""

    def __init__(self, fields: Iterable[tuple[str, str]] = (), *, is_kept: bool = False) -> None:
        """`is_kept`: it is on a kept page, which a reload does not renew.

        Raises ValueError if `SHOWN` is invalid.
        """
        self._is_kept = is_kept
        fields = list(fields)
        super().__init__([field for field in fields if field[0] not in (SHOWN, JUDGED)])
        shown = dict(fields).get(SHOWN)
        self._shown = None if shown is None else msgspec.json.decode(shown, type=Texts)
        self._judged = dict(fields).get(JUDGED)

    def filled(self, name: str) -> tuple[str, ...]:
        """The values of a repeated field that are not empty."""
        return tuple(filter(None, self.getlist(name)))

    def merged(self, present: Mapping[str, str]) -> dict[str, str]:
        """The fields as they would be shown now, with only the user's changes.

        A box is in `present` if it is ticked. Hidden fields and buttons are no changes: read them
        from the form itself. A browser without scripts does not say what has changed, so all its
        fields count.

        Raises:
            ChangedMeanwhile: somebody else has given a changed field a third value.
        """
        if self._shown is None:
            return dict(self)
        conflicts: Texts = {
            name: present.get(name)
            for name, shown in self._shown.items()
            if (present.get(name) or "") not in (shown or "", self.get(name, ""))
        }
        if conflicts:
            raise ChangedMeanwhile(conflicts)
        untouched = {name: text for name, text in present.items() if name not in self._shown}
        return untouched | {name: self[name] for name in self._shown if name in self}

    def check(self, state: object) -> None:
        """Check that `state` is still the one that the template has given to `judged`.

        Raises:
            LocalFault: it has changed.
        """
        is_from_page = self._shown is not None or self._judged is not None
        if is_from_page and self._judged != _digest(state):
            raise LocalFault(
                "Nothing was done, because this has changed since it was shown.",
                phrase("Go back, and begin again.")
                if self._is_kept
                else phrase("Reload the page, and decide again."),
            )


def judged(state: object) -> Markup:
    """The hidden field of a decision, for `Form.check`.

    `state` is all that the decision depends on, and nothing that changes by itself.
    """
    return Markup('<input type="hidden" name="{}" value="{}">').format(JUDGED, _digest(state))


def _digest(state: object) -> str:
    encoded = msgspec.msgpack.encode(state, enc_hook=repr, order="deterministic")
    return hashlib.sha256(encoded).hexdigest()[:24]


async def read_form(request: Request) -> Form:
    """Read the fields of a form.

    Raises:
        LocalFault: the body is too large, incomplete or no form.
    """
    body = await read_body(request.receive)
    is_kept = bool(result_key(request))
    try:
        return Form(parse_qsl(body.decode("ascii"), keep_blank_values=True), is_kept=is_kept)
    except (ValueError, msgspec.DecodeError) as error:
        raise invalid_form() from error


def result_key(request: Request) -> str:
    """The key of the kept page from which a form was sent; empty if it is from another view."""
    return request.headers.get("referer", "").partition("/result/")[2]


def invalid_form() -> LocalFault:
    """The error for a request that no form of the page sends."""
    return LocalFault(
        "The submitted form is incomplete or invalid.", "Reload the page, and send it from there."
    )


def day_in(text: str) -> str:
    """A typed day as YYYY-MM-DD; an empty text stays empty.

    Raises:
        LocalFault: it is no date, or is ambiguous.
    """
    return text.strip() and str(read_day(text, datetime.now(UTC).astimezone().date()))


def choice(kind: Callable[[str], Choice], text: str) -> Choice:
    """Convert a form's value to one of its options, such as a member of an enumeration.

    Raises LocalFault if there is no such option.
    """
    try:
        return kind(text)
    except (ValueError, KeyError) as error:
        raise LocalFault("The form does not offer this choice.", "Choose it again.") from error


def check_host_alone(text: str) -> None:
    """Raise `LocalFault` if the field for a host also has a scheme or a port."""
    if ":" in text and ip_version(text.strip("[]")) is None:
        raise LocalFault(
            "{text!r} is more than a host.",
            "Enter only its name or IP address. The port has its own field.",
        ).format(text=text)
