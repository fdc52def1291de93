"""Results of `copies`."""

from enum import StrEnum
from pathlib import Path

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.common.tally import Tally
from meshpacs.mesh.replication.copy_count import HALF_LIFE_DAYS


class CopyMemberView(Frozen):
    """The copies that this node and another member hold for each other."""

    node: NodeId
    name: str
    takes_part: bool
    """Whether the member gives and takes copies."""
    gone: bool
    absent_hours: int
    """Hours of its usual online time that the member has missed since it was last online."""
    away_until_us: Micros
    offered_bytes: int
    """Space that the member offers for copies."""
    used_bytes: int
    holds: int
    """Studies that the member keeps for this node."""
    held_for_it: int
    unproved: int = 0
    """Studies for which the member has failed a storage proof."""
    online: bool = True
    """Whether the member answered the last contact."""
    heard_us: Micros = 0
    """When the member last answered a contact; 0 if unknown."""
    excluded: int = 0
    """Studies that the member keeps although `copies.members` does not allow that."""
    allowed: bool = True
    """Whether `copies.members` lets the member keep this clinic's studies."""
    failing: bool = False
    """Whether the disk of the member's archive is missing."""
    outdated: bool = False
    """Whether the member's release is too old to link with this node."""
    unreachable: bool = False
    """Whether this node's last dial to the member failed. `online` can be an hour old."""
    additions: int = 0
    """Studies among `holds` that are other clinics', and to which this clinic has only added."""


class CacheView(Frozen):
    """The studies that users here have fetched, and that have no lease."""

    studies: int = 0
    bytes: int = 0
    most_bytes: int | None = None
    """The size limit, from `copies.cache_gib`; None if there is no limit."""
    dropped: int = 0
    """Studies that were dropped from the cache since replication was started."""


class AlwaysOnView(Frozen):
    """How far back the members that are always on have the mesh's studies, as last reported."""

    names: tuple[str, ...]
    since_us: Micros
    """The always-on members have all studies made or used since this day; 0 if they have all."""
    missing_bytes: int
    """The size of the studies that no always-on member has."""
    lacking_bytes: int
    """How much more space they would have to offer for all studies."""
    unmoved: tuple[str, ...]
    """Owners whose settings keep their missing studies from moving. These are left out."""
    unknown: tuple[str, ...]
    """Owners that have not reported, and whose studies are left out."""


class DelayLimitView(Frozen):
    """The bytes per second that copies and prefetches reach, with packet headers.

    Each is None unless the delay of the internet connection is what limits that direction now.
    """

    upload_bytes_s: int | None = None
    download_bytes_s: int | None = None


class Risk(StrEnum):
    """Why a study is at risk, the worst first. `CopiesView` has the count of each."""

    LOST = "lost"
    INCOMPLETE = "incomplete"
    OUT_OF_REACH = "out_of_reach"
    ONCE = "once"
    RESTRICTED = "restricted"


class StudyAtRisk(Frozen):
    """One entry of the list. A study that has two risks has two entries."""

    study_uid: str
    risk: Risk
    """The key of `copies` with this name counts such studies; for `once` that is `only_here`."""
    holders: tuple[str, ...] = ()
    """The clinics that have the study, or a part of it."""
    study_date: str = ""
    """As in DICOM. If the study is not here, it can be the day of its receipt."""
    patient_name: str = ""
    """Empty, like the other attributes, if this node has no record of them."""
    patient_id: str = ""
    birth_date: str = ""
    description: str = ""


class CopiesView(Frozen):
    """Copies of studies at several clinics, as this node knows them."""

    on: bool
    """Whether this node gives and takes copies."""
    least: int
    most: int
    studies: int
    """Studies whose coordinator is this node."""
    only_here: int
    """Coordinated studies with a single copy, which after a loss may be elsewhere."""
    owed: int
    """Coordinated studies with fewer copies than wanted."""
    owed_bytes: int
    ready_s: int | None
    """Seconds until the owed copies are made, at the latest transfers' speed.

    None if that is unknown, as while no holder can be reached.
    """
    held: int
    """Studies that this node keeps for others."""
    held_bytes: int
    offered_bytes: int
    """Space of this disk for the studies of others."""
    away_until_us: Micros
    """The end of this node's announced absence; 0 if there is none."""
    members: tuple[CopyMemberView, ...]
    late: int = 0
    """Studies with fewer than `least` copies that were received more than three days ago."""
    lost: int = 0
    """Own studies that are not here, and that no other member is known to keep."""
    lost_studies: tuple[str, ...] = ()
    """The UIDs of the first thousand lost studies."""
    missing: int = 0
    """Own studies that this archive has lost or never had, and that are being fetched."""
    deleted: int = 0
    """Studies that were deleted here, and have too few copies."""
    failing: bool = False
    """Whether this archive's disk is missing."""
    foreign: int = 0
    """Coordinated studies that other clinics own."""
    arriving: bool = False
    """Whether studies have changed in the last seconds that are not counted yet."""
    incomplete: tuple[str, ...] = ()
    """Own studies of which only a part has come back."""
    popular: int = 0
    """Coordinated studies whose demand gives them more than `least` copies."""
    cache: CacheView = CacheView()
    always_on: AlwaysOnView | None = None
    """None unless some members close, and others are always on and have answered."""
    nowhere_else: int = 0
    """Studies that are here and have no copy elsewhere, including restricted ones."""
    delay_limit: DelayLimitView = DelayLimitView()
    """The speeds of copies and prefetches, with packet headers.

    Each is None unless the connection's delay limits it now.
    """
    out_of_reach: int = 0
    """Coordinated studies that are not here, and none of whose holders can supply them now."""
    restricted: int = 0
    """Coordinated studies that are here, and of which other clinics may keep no copy."""
    at_risk: tuple[StudyAtRisk, ...] = ()
    """The requested part of the list of studies at risk. A study with two risks is listed twice."""
    at_risk_more: int = 0
    """The number of studies at risk after those in `at_risk`."""
    at_risk_hidden: int = 0
    """Entries that `at_risk` leaves out, because this clinic may not read their studies."""

    @property
    def own_studies(self) -> int:
        """Coordinated studies that this clinic owns."""
        return self.studies - self.foreign


class PopularStudyView(Frozen, kw_only=True):
    """The demand for a study, and its copies."""

    study_uid: str
    coordinator: str
    demand: float
    clinics: int
    """Clinics that have used the study."""
    days_ago: int
    """Days since its last use."""
    wanted: int
    copies: int
    """The owner's copy, and the leased ones."""
    cached: int
    """Further clinics that have fetched it, and have not dropped it from their caches."""
    reason: str
    """`least`, `demand`, `most`, `copying`, `no_place` or `surplus`."""


class PopularView(Frozen):
    """The most used studies, the one with the highest demand first."""

    studies: tuple[PopularStudyView, ...]
    unheard: tuple[str, ...] = ()
    """Clinics that did not answer: their studies are missing."""
    outdated: tuple[str, ...] = ()
    """Clinics whose version does not report demand."""
    half_life_days: int = HALF_LIFE_DAYS


class DiskProgress(Frozen):
    """Progress of writing copies onto a portable disk, or of taking them from one."""

    studies: int
    studies_total: int
    bytes: int
    bytes_total: int


class DiskExportView(Frozen):
    """The result of an export onto a portable disk."""

    folder: Path
    node: NodeId
    """The member that is to receive the copies."""
    name: str
    studies: int
    """Studies written."""
    bytes: int
    present: int
    """Studies that were on the disk already."""
    removed: int
    """Studies removed from the disk, because the member does not need them any more."""
    left: int
    """Studies that did not fit."""
    left_bytes: int
    others: int
    """Studies that need copies, and that are meant for other members."""
    other_disks: int
    """Studies that are on the way to the member on other disks."""
    no_space: int
    """Studies for which the member does not offer enough space."""
    unreadable: int
    """Studies that this archive's disk could not deliver."""
    tally: Tally
    arriving: bool = False
    """Studies have just arrived. They have no planned copies yet, and are not counted."""


class DiskImportView(Frozen):
    """The result of an import from a portable disk."""

    folder: Path
    studies: int
    """Copies made."""
    bytes: int
    """Bytes that were read for these copies."""
    held: int
    """Studies of which this node had the copy already."""
    no_space: int
    """Studies for which this node does not offer enough space."""
    declined: int
    """Studies that a user has deleted here."""
    erased: int
    """Studies that were erased at all clinics."""
    damaged: int
    """Studies that cannot be read completely. The rest is copied over the network."""
    unusable: tuple[str, ...]
    """Why other copies for this node were not read: problem and remedy."""
    tally: Tally
