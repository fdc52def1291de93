"""Problems that an administrator must know of, each with its remedy."""

from enum import IntEnum
from typing import ClassVar

from meshpacs.common.phrases import PLACEHOLDER, Phrase, phrase
from meshpacs.common.structs import Frozen

SUBJECTS = frozenset((
    "asker", "calling", "clinic", "entry", "expires", "file", "folder", "name", "new", "old",
    "outcome", "path", "person", "user", "what", "which",
))  # fmt: skip
"""The placeholders that tell two problems of one template apart, such as `CT1` from `CT2`. Other
values, such as numbers, times and causes, may change while a problem lasts."""

FIRST_WORDINGS = {
    "This node was set back to an earlier state. Studies, orders, consents, users and audit "
    "entries from {since} to {until} may be lost. Its erasures, restrictions and withdrawn rights "
    "come back from the other clinics.":
        "This node was set back to an earlier state. Studies, orders, consents, users and audit "
        "entries from {since} to {until} may be lost. Its erasures, restrictions and withdrawn "
        "rights have come back.",
    "This node has found {images} damaged so far.":
        "The disk has damaged {images} so far, as a check of all images has found.",
    "{name} still keeps {studies}, although copies.members or readers.blocked bars it.":
        "{name} still keeps {studies}, although copies.members does not allow it.",
    "Instances of these studies are missing from the disk ({count} in all): {studies}{more}.":
        "The disk has lost instances ({count} in all) of these studies: {studies}{more}.",
    "Other clinics keep no copies of this clinic's studies, except for those that they have "
    "fetched.":
        "Other clinics keep no copies of this clinic's studies, except of those that they have "
        "fetched.",
    "The clock of {name} has been {n} s {direction} this one since {time}.":
        "The clock of {name} is {n} s {direction} this one, since {time}.",
    "This clinic is leaving the mesh: the others are copying the studies that only it has.":
        "This clinic is to leave the mesh: the others copy what only it has.",
    "This node is no longer a member of the mesh. {why}":
        "This node is no member of the mesh any more. {why}",
    "{clinic} joined on {day}.":
        "{clinic} is a new member since {day}.",
    "{name} cannot be reached: its node was shut down cleanly, and has been off since {time}.":
        "{name} cannot be reached: its node was stopped in order, and has been off since {time}.",
    "{name} has been closed as usual since {time}.":
        "{name} is closed as usual, since {time}.",
    "{others} and this clinic use one Issuer of Patient ID, {own}: patients with the same ID are "
    "shown as one if name or birth date agree.":
        "{others} and this clinic use one Issuer of Patient ID, {own}: people with the same ID are "
        "shown as one if name or birth date agree.",
}  # fmt: skip
"""The wording in which each reworded template was first released. Identities keep that wording:
otherwise an update would send an alert again, and end a silence that matches the label `trouble`.
"""

NO_ACTION = phrase("No action is needed.")
"""The remedy of a finding that only describes a healthy state. Commands and the page omit it."""


class Health(IntEnum):
    """State of a node. The number is the exit code of `meshpacs status`."""

    FINE = 0
    DEGRADED = 1
    BROKEN = 2


class Problem(Frozen):
    """One problem of a node: `what` is wrong, and `mend` is the remedy."""

    level: Health
    what: str
    mend: str = ""

    is_prominent: ClassVar[bool] = False

    @property
    def identity(self) -> str:
        """A text that stays the same until the problem ends, for alerts and metrics.

        It is the template's first wording, with only its `SUBJECTS` filled in. A message that adds
        an explanation to a `{problem}`, or is `joined`, has the identity of that first part.
        """
        return _identity(self.what).removesuffix(".")

    @property
    def in_first_wording(self) -> str:
        """`what` as it was first released, with all its values."""
        what = self.what
        template, values = (what.template, what.values) if isinstance(what, Phrase) else (what, {})
        first = FIRST_WORDINGS.get(template, template)
        return PLACEHOLDER.sub(lambda found: values.get(found["name"], found[0]), first)

    def format(self, **values: object) -> "Problem":
        """The problem with its two templates filled; see `phrases.py`."""
        return type(self)(self.level, phrase(self.what, **values), phrase(self.mend, **values))


class ProminentNote(Problem):
    """A note that changes no exit code, but that the page does not fold away with the others."""

    is_prominent: ClassVar[bool] = True


def _identity(message: str) -> str:
    if not isinstance(message, Phrase):
        return FIRST_WORDINGS.get(message, message)
    if first := message.values.get("problem") or message.values.get("part0"):
        return _identity(first)
    subjects = {name: _identity(text) for name, text in message.values.items() if name in SUBJECTS}
    template = FIRST_WORDINGS.get(message.template, message.template)
    return PLACEHOLDER.sub(lambda found: subjects.get(found["name"], "…"), template)
