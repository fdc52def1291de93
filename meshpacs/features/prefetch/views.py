"""The priors of an examination, and kept searches, as commands and the page show them."""

from enum import StrEnum

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen


class PriorsView(Frozen):
    """The state of an examination's selected priors."""

    studies: tuple[str, ...] = ()
    """Their Study Instance UIDs, the most relevant first."""
    here: int = 0
    coming: int = 0
    no_space: int = 0
    """Priors for which the cache or the disk is too full."""
    failed: int = 0
    """Priors whose fetch has failed. They are retried."""
    silent: tuple[str, ...] = ()
    """Clinics that have not answered, and may have more."""
    searching: bool = False
    """The clinics have not been asked yet."""


class KeptState(StrEnum):
    WAITING = "waiting"
    DONE = "done"
    SEVERAL = "several"
    """The matches are of several people, so none is fetched."""
    RESTRICTED = "restricted"
    """The search is not repeated while its patient is restricted."""


class KeptSearchView(Frozen, kw_only=True):
    """A search that the node repeats when an absent clinic returns."""

    id: str
    user: str
    text: str
    keys: tuple[str, ...]
    state: KeptState
    made_us: Micros
    expires_us: Micros
    arrived: tuple[str, ...]
    """The Study Instance UIDs of the studies that it has fetched."""
    coming: int
    awaited: tuple[str, ...]
    """The clinics whose studies are still out of reach."""
