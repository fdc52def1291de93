"""The warning of commands that show or rely on decisions that a restored node may still lack."""

from meshpacs.cli.output import Lines, warning
from meshpacs.node.core.home import Home


def restore_warning(home: Home) -> Lines:
    """Yield a warning until a restored node has heard from all clinics."""
    if home.heard_since_restore.exists():
        yield warning(
            "This node was restored or set back, and has not heard from all clinics. They may have "
            "legal holds, other decisions and newer studies that it lacks. See `meshpacs health`."
        )
