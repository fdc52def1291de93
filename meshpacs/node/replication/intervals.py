"""`Intervals`: the intervals of replication. Tests of whole nodes use shorter ones."""

from meshpacs.common.structs import Frozen


class Intervals(Frozen):
    """The intervals of replication, in seconds."""

    look_s: float = 2.0
    """The poll interval for changed studies."""
    quiet_s: float = 10.0
    """The delay between a study's last change and its copy."""
    growing_s: float = 600.0
    """The maximum delay before a study that keeps growing is copied."""
    offer_s: float = 60.0
    """The interval between rounds of offers, if nothing has changed."""
    hour_s: float = 3600.0
    """The interval between contacts with the other members."""
    renew_s: int = 20 * 3600
    """Age at which a lease is renewed. Under a day, for nodes with the same hours each day."""
    prove_s: int = 7 * 86_400
    """The age of a storage proof at which the holder must give a new one."""
    read_s: int = 60 * 86_400
    """Time after which a copy is reread whole, so that even part-time nodes do so in 90 days."""

    @property
    def uses_s(self) -> float:
        """The interval between reports of uses, and between polls of the cache."""
        return 2 * self.look_s
