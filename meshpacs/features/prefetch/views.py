"""The priors of an examination, as `schedule list` and the page show them."""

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
