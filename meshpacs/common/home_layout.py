"""The table of all files in a home, the data directory of a node.

`Home` has the path of each row as an attribute. Backup, restore, erasure, `JsonFile` and
docs/home.md follow the columns, so a new file needs only its row.
"""

from dataclasses import dataclass
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Self, overload

SOURCE_ONLY = "source-only"
"""A file in the folder of a collection that this node does not read. No backup has its images."""


class InBackup(Enum):
    """Whether a backup has a file."""

    NO = "no"
    YES = "yes"
    KEPT = "protected"
    """The file cannot be recreated.

    So a missing or damaged file never replaces the backup's copy.
    """
    KEPT_OFFLINE = "protected, may be offline"
    """As `KEPT`, but users may take it out of the home, so its absence is not a problem."""


class IfDamaged(Enum):
    """What a node does with a file that it cannot understand."""

    STOPS = "no start"
    FAILS = "its feature fails"
    ANEW = "made anew"
    UNREAD = "no effect"


class PatientData(Enum):
    """Whether a file can contain names or IDs of patients. See also `Keeps`."""

    NONE = ""
    FOLLOWS = "follows decisions"
    """A store reconciles the file with the decisions about patients; see `node/decisions/`."""


@dataclass(frozen=True, slots=True)
class Keeps:
    """A file can contain patients, and no store reconciles it."""

    value: str
    """The reason."""


NONE, FOLLOWS = PatientData
NO, YES, KEPT, KEPT_OFFLINE = InBackup
STOPS, FAILS, ANEW, UNREAD = IfDamaged


@dataclass(frozen=True, slots=True)  # not a `Struct`: commands start without msgspec
class HomeFile:
    """One row of the table of files.

    As an attribute of a `HomeLayout`, it evaluates to the file's path in that home.
    """

    name: str
    """The path relative to the home. A folder ends with a slash, and `*` stands for any text."""
    contents: str
    backup: InBackup
    damaged: IfDamaged
    patients: PatientData | Keeps
    required: bool = False
    """Whether a node refuses to start without it. Otherwise a missing file counts as empty."""
    imported: bool = False
    """Whether `import OLD_HOME` takes its contents over."""

    @property
    def is_protected(self) -> bool:
        return self.backup in (KEPT, KEPT_OFFLINE)

    @overload
    def __get__(self, home: None, _owner: type) -> Self: ...
    @overload
    def __get__(self, home: "HomeLayout", _owner: type) -> Path: ...
    def __get__(self, home: "HomeLayout | None", _owner: type) -> Self | Path:
        return self if home is None else home.folder / self.name


class HomeLayout:
    """The table of a home's files. The first row that matches a file applies."""

    __slots__ = ()
    folder: Path

    # ------------------------------------------------------------ beside other files
    temporary = HomeFile(
        "*.tmp", "a file that is being written", NO, UNREAD,
        Keeps("for a moment; a start removes it"),
    )  # fmt: skip
    locks = HomeFile("*.lock", "locks of changes and backups", NO, UNREAD, NONE)
    damaged_unreleased = HomeFile(
        "unreleased.sqlite.damaged", "mark: the list was lost; the start says what to do", YES,
        STOPS, NONE,
    )  # fmt: skip
    damaged_decisions = HomeFile(
        "decisions.sqlite.damaged", "mark: the table was lost; the start says what to do", YES,
        STOPS, Keeps("until an administrator deletes it"),
    )  # fmt: skip
    damaged_stores = HomeFile(
        "*.damaged", "a damaged database, after a new one was made", YES, UNREAD,
        Keeps("until an erasure is due"),
    )  # fmt: skip
    sqlite_logs = HomeFile(
        "*.sqlite-*", "the log of an open database", NO, ANEW,
        Keeps("until a store has removed rows"),
    )  # fmt: skip

    # ------------------------------------------------------------ the node in its mesh
    identity_key = HomeFile(
        "identity.key", "the node's private keys", KEPT, STOPS, NONE, required=True
    )
    founder_key = HomeFile("founder.key", "the founder's private key", KEPT_OFFLINE, STOPS, NONE)
    unconfirmed_key = HomeFile(
        "founder.unconfirmed", "mark: the recovery key is not on paper yet", YES, UNREAD, NONE
    )
    mesh_secret = HomeFile(
        "mesh.secret", "the members' shared secret", KEPT, STOPS, NONE, required=True
    )
    mesh_file = HomeFile(
        "mesh.json", "the mesh's id and name, the home's format, and its vital settings",
        KEPT, STOPS, NONE, required=True,
    )  # fmt: skip
    roster_log = HomeFile("roster.log", "the signed roster", YES, STOPS, NONE, required=True)
    torn_roster = HomeFile(
        "roster.log.torn", "the roster's torn end, after a crash", YES, UNREAD, NONE
    )
    boot_file = HomeFile("boot", "the last boot number", YES, ANEW, NONE)
    last_heard = HomeFile("last-heard.json", "when each member was last heard", YES, ANEW, NONE)
    acknowledged_gaps = HomeFile(
        "acknowledged-gaps.json", "the absent members whose gaps are accepted", YES, ANEW, NONE
    )
    dismissed_items = HomeFile(
        "dismissed-items.json", "digests of the items dismissed under *To do*", YES, ANEW, NONE
    )
    public_address = HomeFile(
        "public-address.json", "the router's last two public addresses", YES, ANEW, NONE
    )
    copies = HomeFile("copies.sqlite", "leases, and who holds which study", YES, ANEW, NONE)

    # ------------------------------------------------------------ settings and access
    config = HomeFile("config.toml", "the settings", KEPT, STOPS, NONE, required=True)
    listed_clinics = HomeFile(
        "listed-clinics.json", "the clinics that names in `config.toml` mean", YES, ANEW, NONE
    )
    token_file = HomeFile("admin.token", "the token of the admin API", YES, ANEW, NONE)
    users_file = HomeFile("users.json", "users, password digests and TOTP keys", KEPT, FAILS, NONE)
    tokens_file = HomeFile("tokens.json", "digests of the tokens of API clients", KEPT, FAILS, NONE)
    shares_file = HomeFile("shares.json", "links to shared studies", KEPT, FAILS, NONE)
    filters_file = HomeFile("filters.json", "users' study filters", KEPT, FAILS, NONE)
    ae_registry_file = HomeFile("dicom-aes.toml", "the registry of AEs", KEPT, FAILS, NONE)
    local_senders = HomeFile(
        "dicom-local-senders", "mark: every account of this host may store", YES, UNREAD, NONE
    )
    last_valid_aes = HomeFile(
        "dicom-aes.last-valid.toml", "the last valid registry", YES, ANEW, NONE
    )
    dicom_callers = HomeFile(
        "dicom-callers.json", "when each AE was last served or refused", NO, ANEW, NONE
    )
    tls_key = HomeFile("dicom-tls/node.key", "the node's key for TLS", KEPT, FAILS, NONE)
    tls_chain = HomeFile("dicom-tls/node.pem", "the node's certificate chain", KEPT, FAILS, NONE)
    authority_key = HomeFile(
        "dicom-tls/authority.key", "the key of the node's own authority", KEPT_OFFLINE, FAILS, NONE
    )
    authority = HomeFile(
        "dicom-tls/authority.pem", "the authority's certificate", KEPT_OFFLINE, FAILS, NONE
    )
    page_chain = HomeFile(
        "dicom-tls/page.pem", "the certificate chain of the page", KEPT, FAILS, NONE
    )
    page_authority_key = HomeFile(
        "dicom-tls/page-authority.key", "the key of the page's authority", KEPT_OFFLINE, FAILS,
        NONE,
    )  # fmt: skip
    page_authority = HomeFile(
        "dicom-tls/page-authority.pem", "the certificate that browsers trust", KEPT, FAILS, NONE
    )
    dicom_tls = HomeFile("dicom-tls/", "trusted certificates, in `trusted/`", YES, FAILS, NONE)
    viewer = HomeFile("viewer/", "the full viewer, if one was added", YES, FAILS, NONE)
    next_viewer = HomeFile("viewer.*/", "a viewer that is being replaced", NO, UNREAD, NONE)
    grants = HomeFile(
        "grants.sqlite", "birth dates and digests of named or fetched patients", NO, ANEW,
        Keeps("for 30 days; those named by others only if a study is here"),
    )  # fmt: skip
    audit_log = HomeFile("access/", "the audit log", KEPT_OFFLINE, FAILS, Keeps("IDs, as evidence"))
    pending_changes = HomeFile(
        "pending-changes.json", "changes that wait for the audit log", YES, FAILS,
        Keeps("until the audit log has them"),
    )  # fmt: skip

    # ------------------------------------------------------------ images
    index = HomeFile(
        "archive/index.sqlite", "the index of the images", YES, ANEW, Keeps("follows the images"),
        imported=True,
    )  # fmt: skip
    archive = HomeFile(
        "archive/", "the images, unless `archive.images` is set; the text index", YES, FAILS,
        Keeps("files stay as received; erased ones for seven days"), imported=True,
    )  # fmt: skip
    owners = HomeFile("owners.sqlite", "who owns each study, for a rebuilt index", YES, ANEW, NONE)
    archive_id = HomeFile("archive.id", "recognizes the folder of the images", NO, ANEW, NONE)
    images_path = HomeFile("images.path", "`archive.images`, as it was last used", NO, FAILS, NONE)
    replaced = HomeFile("archive.replaced", "mark: an empty archive was accepted", NO, UNREAD, NONE)
    waiting_deletions = HomeFile(
        "waiting-deletions.json", "studies whose deletion is confirmed", NO, ANEW, NONE
    )
    unreadable = HomeFile(
        "unreadable.json", "images that could not be read, and why", NO, ANEW, NONE
    )
    s3_key = HomeFile(
        "s3/key", "the key of encrypted backups and of the images in S3", KEPT, FAILS, NONE
    )
    s3_key_saved = HomeFile(
        "s3/key.saved", "mark: a backup or a paper has the key", YES, FAILS, NONE
    )
    s3_key_typed = HomeFile(
        "s3/key.typed", "mark: the key is on paper or in a file", YES, FAILS, NONE
    )
    s3_key_entered = HomeFile(
        "s3/key.entered", "mark: `s3 move` takes the folder over", NO, UNREAD, NONE
    )
    s3_writer = HomeFile("s3/writer", "this home's id in the bucket's folder", NO, FAILS, NONE)
    s3_restored = HomeFile(
        "s3/restored", "mark: the folder was not taken over yet", NO, UNREAD, NONE
    )
    s3_credentials = HomeFile("s3/credentials.json", "the credentials for S3", KEPT, FAILS, NONE)
    s3_address = HomeFile("s3/bucket.json", "the bucket that has the images", KEPT, FAILS, NONE)
    s3_trusted = HomeFile(
        "s3/trusted.pem", "the public authorities and `archive.ca`", YES, ANEW, NONE
    )
    s3_compare = HomeFile(
        "s3/compare", "mark: the index and the bucket may differ", YES, UNREAD, NONE
    )

    # ------------------------------------------------------------ decisions about patients
    notes = HomeFile(
        "notes.sqlite", "signed erasures, legal holds, restrictions and corrections, with keys",
        KEPT, ANEW,
        NONE, imported=True,
    )  # fmt: skip
    decisions = HomeFile(
        "decisions.sqlite", "restrictions, opt-outs, consents, unreleased studies", KEPT, STOPS,
        Keeps("IDs, for future studies"), imported=True,
    )  # fmt: skip
    restrictions_file = HomeFile(
        "restrictions.json", "current emergency access", KEPT, STOPS, Keeps("IDs, for 24 hours"),
        imported=True,
    )  # fmt: skip
    unreleased = HomeFile(
        "unreleased.sqlite", "of 0.3.0; moves into `decisions.sqlite`", YES, STOPS, NONE,
        imported=True,
    )  # fmt: skip
    opt_outs_file = HomeFile(
        "opt-outs.json", "of 0.3.0; moves into `decisions.sqlite`", YES, FAILS,
        Keeps("until the first start"), imported=True,
    )  # fmt: skip
    patient_links_file = HomeFile(
        "patients.json", "which patients are one person", KEPT, FAILS, FOLLOWS, imported=True
    )
    rejections_file = HomeFile(
        "rejections.json", "decisions on rejection notes", KEPT, STOPS, NONE, imported=True
    )
    compaction = HomeFile("compaction.json", "databases to compact after erasures", YES, ANEW, NONE)
    moves_file = HomeFile(
        "moves.json", "series that were moved to other studies", KEPT, FAILS, NONE, imported=True
    )

    # ------------------------------------------------------------ workflow
    scheduled = HomeFile("scheduled/", "worklist entries", YES, FAILS, FOLLOWS)
    practice = HomeFile(
        "practice.sqlite", "orders and waiting messages of practice software", YES, ANEW, FOLLOWS
    )
    performed_steps = HomeFile(
        "performed-steps.sqlite", "steps reported by MPPS", YES, ANEW, FOLLOWS
    )
    results = HomeFile("results.sqlite", "results for practice software", YES, ANEW, FOLLOWS)
    forwarding_file = HomeFile(
        "forwarding.json", "forwarding rules, and the secrets of webhooks", KEPT, STOPS, NONE
    )
    forwarding = HomeFile("forwarding.sqlite", "received and forwarded instances", YES, ANEW, NONE)
    work_items = HomeFile("work-items.sqlite", "work items of UPS-RS", YES, ANEW, FOLLOWS)
    commitments = HomeFile("commitments.sqlite", "requests for storage commitment", YES, ANEW, NONE)
    reports = HomeFile(
        "reports.sqlite",
        "drafts, measurements, and reports that wait for their owner",
        YES,
        ANEW,
        FOLLOWS,
    )
    questions = HomeFile(
        "questions.sqlite", "questions between clinics, and answers", KEPT, ANEW, FOLLOWS
    )
    prefetch_file = HomeFile("prefetch.json", "prefetched priors", YES, ANEW, NONE)
    kept_searches = HomeFile("kept-searches.json", "kept searches", YES, ANEW, FOLLOWS)
    migration_file = HomeFile("migration.json", "the source of a migration", KEPT, STOPS, NONE)
    migration_studies = HomeFile("migration.sqlite", "the studies of a migration", YES, ANEW, NONE)

    # ------------------------------------------------------------ research
    collections_file = HomeFile(
        "collections.sqlite", "collections: keys and labels", KEPT, ANEW, NONE
    )
    collection_images = HomeFile(
        "collections/*/archive/blobs/*/*.dcm",
        "a reader's own instances, and cases",
        YES,
        FAILS,
        NONE,
    )
    collection_images_aside = HomeFile(
        "collections/*/aside-*/*/*.dcm", "the same, while a study is replaced", YES, FAILS, NONE
    )
    collections = HomeFile("collections/", "the other images of collections", NO, FAILS, NONE)
    reviews = HomeFile("reviews/", "unfinished de-identifications", NO, FAILS, FOLLOWS)

    # ------------------------------------------------------------ operation
    history = HomeFile("history.json", "recent figures and outages of members", YES, ANEW, NONE)
    clinics_health = HomeFile(
        "clinics-health.json", "other clinics' last health reports", NO, ANEW, NONE
    )
    health_readers = HomeFile(
        "health-readers.json", "members that get this clinic's health reports", YES, ANEW, NONE
    )
    acknowledged_handovers = HomeFile(
        "acknowledged-handovers.json", "handovers that no longer degrade health", YES, ANEW, NONE
    )
    notified = HomeFile("notified.json", "problems that were sent as alerts", YES, ANEW, NONE)
    backups = HomeFile("backups.json", "folders and times of backups", NO, ANEW, NONE)
    backup_failure = HomeFile(
        "backup-failure.json", "why the node's last backup has failed", NO, ANEW, NONE
    )
    encrypted_backups = HomeFile(
        "backups-encrypted.json", "which folders have which key", NO, ANEW, NONE
    )
    same_disk_backups = HomeFile(
        "backups-same-disk.json", "which folders are on the archive's disk", NO, ANEW, NONE
    )
    key_files = HomeFile("backups-key-files.json", "where the key was saved", NO, ANEW, NONE)
    backup_work = HomeFile(
        "backup.work/", "the lists of an encrypted backup in use", NO, UNREAD,
        Keeps("until the backup ends"),
    )  # fmt: skip
    inherited_backup = HomeFile(
        "backups.inherited", "after a restore: `backup.folder`, until it is taken over", NO, UNREAD,
        NONE,
    )  # fmt: skip
    former = HomeFile(
        "former/", "protected files that were replaced", KEPT_OFFLINE, UNREAD,
        Keeps("until an administrator deletes them"),
    )  # fmt: skip
    restoring = HomeFile("restoring*.json", "an unfinished restore", NO, UNREAD, NONE)
    restored = HomeFile(
        "restored.json", "mark: restored, and no member heard yet", NO, UNREAD, NONE
    )
    heard_since_restore = HomeFile(
        "restored-heard.json", "the members heard since a restore or snapshot", YES, ANEW, NONE
    )
    set_back = HomeFile("set-back.json", "the period that a snapshot has lost", NO, ANEW, NONE)
    unlisted = HomeFile("unlisted.json", "where `fetch --own` left images", NO, ANEW, NONE)
    logs = HomeFile("logs/", "the log of the Windows service, and of `setup`", NO, UNREAD, NONE)
    running_file = HomeFile("running.json", "process and addresses of the node", NO, ANEW, NONE)
    lock_path = HomeFile("lock", "locked by the process that uses the home", NO, UNREAD, NONE)

    def damaged_with_patients(self) -> list[Path]:
        """The damaged databases that were set aside and can name patients, with their logs."""
        stores = (
            row for row in HOME_FILES if row.patients is not NONE and row.name.endswith(".sqlite")
        )
        return [path for row in stores for path in self.folder.glob(f"{row.name}*.damaged")]


HOME_FILES = tuple(value for value in vars(HomeLayout).values() if isinstance(value, HomeFile))


def home_file(name: str) -> HomeFile | None:
    """Find a file's row by its path in the home. None means that a user has put it there."""
    for file in HOME_FILES:
        pattern = f"{file.name}*" if file.name.endswith("/") else file.name
        if fnmatchcase(name, pattern):
            return file
    return None
