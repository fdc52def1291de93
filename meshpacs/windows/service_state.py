"""The state and the account of the service, as Windows reports them."""

from dataclasses import dataclass
from enum import Enum

from meshpacs.windows.sddl import SERVICE_NAME

ACCOUNT = rf"NT SERVICE\{SERVICE_NAME}"
"""A virtual account: it has no password, and the rights of an ordinary user."""

NEVER_STARTED = 1077


class State(Enum):
    """The states of a service that cannot be paused, by their numbers in Windows."""

    STOPPED = 1
    STARTING = 2
    STOPPING = 3
    RUNNING = 4


@dataclass(frozen=True, slots=True)
class ServiceState:
    """An installed service."""

    state: State
    at_boot: bool = True
    pid: int = 0
    error: int = 0
    """The error code with which the service has ended."""

    @property
    def word(self) -> str:
        """The state as systemd calls it, so that scripts see the same on every system."""
        if self.state is State.STOPPED:
            return "inactive" if self.error in (0, NEVER_STARTED) else "failed"
        words = {State.STARTING: "activating", State.STOPPING: "deactivating"}
        return words.get(self.state, "active")
