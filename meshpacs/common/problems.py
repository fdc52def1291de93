"""Problems that an administrator must know of, each with its remedy."""

from enum import IntEnum

from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen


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

    def format(self, **values: object) -> "Problem":
        """The problem with its two templates filled; see `phrases.py`."""
        return Problem(self.level, phrase(self.what, **values), phrase(self.mend, **values))
