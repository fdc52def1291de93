"""Counts, collections and opt-outs, as commands and the page show them."""

from meshpacs.common.ids import Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen


class CountView(Frozen):
    clinic: str
    status: str
    """`answered`, `refused`, `unsupported` or `unreachable`."""
    patients: int = 0
    """The count, with noise; 0 for fewer than 10."""
    left: int = 0
    """The counts that the asker has left this month."""
    is_partial: bool = False
    """Always false: a clinic refuses to count while its text index is being filled."""
    reason: str = ""
    epsilon: float | None = None
    """The count's ε. This and `margin` are None if the clinic has not answered."""
    margin: int | None = None
    """The bound within which the noise stays in 95 % of counts."""
    rare_words: tuple[str, ...] = ()
    """The words that have matched nothing, as few patients seem to have them."""
    is_repeated: bool = False
    """Whether this is the stored answer to an earlier query of this month."""


class SourceView(Frozen):
    """A source, as a reader knows it."""

    clinic: str
    status: str
    """`unasked`, `waiting`, `open`, `declined`, `refused`, `ended`, `unsupported` or `left`."""
    reason: str
    is_silent: bool
    """Whether the source has missed the last request."""
    release: int
    studies: int
    fetched: int
    withdrawn: int


class OwnPartView(Frozen, kw_only=True):
    """A collection at its source."""

    decision: str
    """`waiting`, `accepted` or `declined`."""
    reason: str
    work: str
    """The current work: empty, `preparing`, `reviewing` or `releasing`."""
    done: int
    total: int
    """The total steps of the work."""
    review: str
    """The name of its review."""
    release: int
    studies: int
    withdrawn: int
    left_out: int
    """Studies that a review has excluded entirely."""
    unconfirmed: tuple[str, ...]
    """Readers that have received a withdrawn study, and not confirmed its deletion."""
    new_patients: int
    new_studies: int
    """Matches that wait for a release."""
    rare_words: tuple[str, ...]
    """Words of the query that few patients have, or that are in a name. They may identify."""
    is_partial: bool
    """The text index is still being filled, so more may match."""


class CollectionView(Frozen, kw_only=True):
    id: str
    name: str
    community: bool
    creator: str
    is_creator: bool
    created_us: Micros
    purpose: str
    permit: str
    query: str
    until: str
    members: tuple[str, ...]
    sources: tuple[SourceView, ...]
    """The other sources, if this node is a reader."""
    own: OwnPartView | None
    failure: str


class Receipt(Frozen):
    """A reader that has received studies of a patient."""

    collection: str
    reader: str
    studies: int
    deleted: int
    """The studies whose deletion the reader has confirmed."""


class OptOutView(Frozen, kw_only=True):
    patient: PatientId
    by: str
    at_us: Micros
    names: tuple[str, ...]
    studies: int
    """This patient's studies that this clinic owns."""
    other_owners: tuple[str, ...]
    """Other owners of this patient's studies in this archive. They may have further ones."""
    receipts: tuple[Receipt, ...]
    waiting: tuple[str, ...] = ()
    """Clinics that have not heard of the opt-out yet."""
    unsupporting: tuple[str, ...] = ()
    """Clinics whose release ignores the opt-outs of others."""
    unreachable: tuple[str, ...] = ()
    """Readers that may have got a study from its former owner. No member can withdraw that."""
