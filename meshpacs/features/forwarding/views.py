"""The state of forwarding rules. Field names are keys of the admin API's JSON."""

from enum import StrEnum

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen


class State(StrEnum):
    """The state of one study under one rule."""

    RECEIVING = "receiving"
    """The study is not finished yet."""
    WAITING = "waiting"
    """The node sends it as soon as it can."""
    WITHHELD = "withheld"
    """It may not go there, as when it is restricted, unreleased or without consent."""
    REFUSED = "refused"
    """The destination has refused some instances, which wait for staff."""
    HELD = "held"
    """Staff must decide: it keeps growing, is back after an erasure, or has an unknown owner."""
    SENT = "sent"
    IDLE = "idle"
    """Nothing was sent, and nothing is due: it does not match, or was erased or dismissed."""


UNSENT = State.REFUSED, State.HELD, State.WAITING, State.RECEIVING, State.WITHHELD
"""The states of studies with instances that are due, the most urgent first."""


class StudyView(Frozen):
    study_uid: str
    state: State
    since_us: Micros
    reason: str


class RuleView(Frozen, kw_only=True):
    """A rule, and its number of studies in each state."""

    name: str
    to: str
    """The AE title, or a webhook's scheme, host and port."""
    through: str
    """The clinic that shares the AE, if that is another one."""
    keys: tuple[str, ...]
    sender: str
    quiet_s: float | None
    """None if the setting applies."""
    inside_clinic: bool
    receiving: int
    waiting: int
    withheld: int
    refused: int
    held: int
    sent: int
    """Only the studies of the last 30 days count."""
    waiting_since_us: Micros
    """Since when the oldest of the `waiting` studies has waited; 0 if there is none."""
    reasons: tuple[str, ...]
    """Why studies are not sent."""
    studies: tuple[StudyView, ...]
    """The newest 50 studies of each state, if the rule was asked for by its name."""


class AddedRule(Frozen, kw_only=True):
    rule: RuleView
    secret: str
    """The key of a webhook's signatures. No other answer has it."""
    matched: int
    of_studies: int
    """This clinic's studies of the last week, of which the keys have `matched` some."""
    warnings: tuple[str, ...]
