"""The table of all files in a home, the data directory of a node.

`Home` has the path of each row as an attribute. Backup, restore, erasure, `JsonFile` and
docs/home.md follow the columns, so a new file needs only its row.
"""

from dataclasses import dataclass
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Self, overload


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
    required: bool = False
    """Whether a node refuses to start without it. Otherwise a missing file counts as empty."""
    imported: bool = False
    """Whether `import OLD_HOME` takes its contents over."""
    patients: bool = False
    """Whether it can contain names or IDs of patients."""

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
    temporary = HomeFile("*.tmp", "a file that is being written", NO, UNREAD, patients=True)
    locks = HomeFile("*.lock", "locks of changes and backups", NO, UNREAD)
    damaged_unreleased = HomeFile(
        "unreleased.sqlite.damaged",
        "mark: the list was lost; the start says what to do",
        YES,
        STOPS,
    )
    damaged_decisions = HomeFile(
        "decisions.sqlite.damaged", "mark: the table was lost; the start says what to do", YES,
        STOPS, patients=True,
    )  # fmt: skip
    damaged_stores = HomeFile(
        "*.damaged", "a damaged database, after a new one was made", YES, UNREAD, patients=True
    )
    sqlite_logs = HomeFile("*.sqlite-*", "the log of an open database", NO, ANEW, patients=True)

    # ------------------------------------------------------------ the node in its mesh
    identity_key = HomeFile("identity.key", "the node's private keys", KEPT, STOPS, required=True)
    founder_key = HomeFile("founder.key", "the founder's private key", KEPT_OFFLINE, STOPS)
    unconfirmed_key = HomeFile(
        "founder.unconfirmed", "mark: the recovery key is not on paper yet", YES, UNREAD
    )
    mesh_secret = HomeFile("mesh.secret", "the members' shared secret", KEPT, STOPS, required=True)
    mesh_file = HomeFile("mesh.json", "the mesh's id and name", KEPT, STOPS, required=True)
    roster_log = HomeFile("roster.log", "the signed roster", YES, STOPS, required=True)
    torn_roster = HomeFile("roster.log.torn", "the roster's torn end, after a crash", YES, UNREAD)
    boot_file = HomeFile("boot", "the last boot number", YES, ANEW)
    last_heard = HomeFile("last-heard.json", "when each member was last heard", YES, ANEW)
    copies = HomeFile("copies.sqlite", "leases, and who holds which study", YES, ANEW)

    # ------------------------------------------------------------ settings and access
    config = HomeFile("config.toml", "the settings", KEPT, STOPS, required=True)
    token_file = HomeFile("admin.token", "the token of the admin API", YES, ANEW)
    users_file = HomeFile("users.json", "users, password digests and TOTP keys", KEPT, FAILS)
    tokens_file = HomeFile("tokens.json", "digests of the tokens of API clients", KEPT, FAILS)
    shares_file = HomeFile("shares.json", "links to shared studies", KEPT, FAILS)
    filters_file = HomeFile("filters.json", "users' study filters", KEPT, FAILS)
    ae_registry_file = HomeFile("dicom-aes.toml", "the registry of AEs", KEPT, FAILS)
    last_valid_aes = HomeFile("dicom-aes.last-valid.toml", "the last valid registry", YES, ANEW)
    tls_key = HomeFile("dicom-tls/node.key", "the node's key for TLS", KEPT, FAILS)
    tls_chain = HomeFile("dicom-tls/node.pem", "the node's certificate chain", KEPT, FAILS)
    authority_key = HomeFile(
        "dicom-tls/authority.key", "the key of the node's own authority", KEPT_OFFLINE, FAILS
    )
    authority = HomeFile(
        "dicom-tls/authority.pem", "the authority's certificate", KEPT_OFFLINE, FAILS
    )
    page_chain = HomeFile("dicom-tls/page.pem", "the certificate chain of the page", KEPT, FAILS)
    page_authority_key = HomeFile(
        "dicom-tls/page-authority.key", "the key of the page's authority", KEPT_OFFLINE, FAILS
    )
    page_authority = HomeFile(
        "dicom-tls/page-authority.pem", "the certificate that browsers trust", KEPT, FAILS
    )
    dicom_tls = HomeFile("dicom-tls/", "trusted certificates, in `trusted/`", YES, FAILS)
    viewer = HomeFile("viewer/", "the full viewer, if one was added", YES, FAILS)
    next_viewer = HomeFile("viewer.*/", "a viewer that is being replaced", NO, UNREAD)
    grants = HomeFile(
        "grants.sqlite", "the patients whom clinics have named or fetched, as digests", NO, ANEW
    )
    audit_log = HomeFile("access/", "the audit log", KEPT_OFFLINE, FAILS, patients=True)
    pending_changes = HomeFile(
        "pending-changes.json", "changes that wait for the audit log", YES, FAILS, patients=True
    )

    # ------------------------------------------------------------ images
    index = HomeFile(
        "archive/index.sqlite", "the index of the images", YES, ANEW, imported=True, patients=True
    )
    archive = HomeFile(
        "archive/", "the images, unless `archive.images` is set; the text index", YES, FAILS,
        imported=True, patients=True,
    )  # fmt: skip
    owners = HomeFile("owners.sqlite", "who owns each study, for a rebuilt index", YES, ANEW)
    archive_id = HomeFile("archive.id", "recognizes the folder of the images", NO, ANEW)
    images_path = HomeFile("images.path", "`archive.images`, as it was last used", NO, FAILS)
    replaced = HomeFile("archive.replaced", "mark: an empty archive was accepted", NO, UNREAD)
    unreadable = HomeFile("unreadable.json", "images that could not be read, and why", NO, ANEW)
    s3_key = HomeFile("s3/key", "the key of encrypted backups and of the images in S3", KEPT, FAILS)
    s3_key_saved = HomeFile("s3/key.saved", "mark: a backup or a paper has the key", YES, FAILS)
    s3_key_typed = HomeFile("s3/key.typed", "mark: the key was typed back from paper", YES, FAILS)
    s3_key_entered = HomeFile("s3/key.entered", "mark: `s3 move` takes the folder over", NO, UNREAD)
    s3_writer = HomeFile("s3/writer", "this home's id in the bucket's folder", NO, FAILS)
    s3_restored = HomeFile("s3/restored", "mark: the folder was not taken over yet", NO, UNREAD)
    s3_credentials = HomeFile("s3/credentials.json", "the credentials for S3", KEPT, FAILS)
    s3_address = HomeFile("s3/bucket.json", "the bucket that has the images", KEPT, FAILS)
    s3_trusted = HomeFile("s3/trusted.pem", "the public authorities and `archive.ca`", YES, ANEW)
    s3_compare = HomeFile("s3/compare", "mark: the index and the bucket may differ", YES, UNREAD)

    # ------------------------------------------------------------ decisions about patients
    notes = HomeFile(
        "notes.sqlite", "signed erasures, legal holds, restrictions and corrections", KEPT, ANEW,
        imported=True,
    )  # fmt: skip
    decisions = HomeFile(
        "decisions.sqlite", "restrictions, opt-outs, consents, unreleased studies", KEPT, STOPS,
        imported=True, patients=True,
    )  # fmt: skip
    restrictions_file = HomeFile(
        "restrictions.json", "current emergency access", KEPT, STOPS, imported=True, patients=True
    )
    unreleased = HomeFile(
        "unreleased.sqlite", "of 0.3.0; moves into `decisions.sqlite`", YES, STOPS, imported=True
    )
    opt_outs_file = HomeFile(
        "opt-outs.json", "of 0.3.0; moves into `decisions.sqlite`", YES, FAILS, imported=True,
        patients=True,
    )  # fmt: skip
    patient_links_file = HomeFile(
        "patients.json", "which patients are one person", KEPT, FAILS, patients=True
    )
    rejections_file = HomeFile("rejections.json", "decisions on rejection notes", KEPT, STOPS)
    moves_file = HomeFile("moves.json", "series that were moved to other studies", KEPT, FAILS)

    # ------------------------------------------------------------ workflow
    scheduled = HomeFile("scheduled/", "worklist entries", YES, FAILS, patients=True)
    practice = HomeFile(
        "practice.sqlite", "orders and waiting messages of practice software", YES, ANEW,
        patients=True,
    )  # fmt: skip
    performed_steps = HomeFile(
        "performed-steps.sqlite", "steps reported by MPPS", YES, ANEW, patients=True
    )
    results = HomeFile("results.sqlite", "results for practice software", YES, ANEW, patients=True)
    work_items = HomeFile("work-items.sqlite", "work items of UPS-RS", YES, ANEW, patients=True)
    commitments = HomeFile("commitments.sqlite", "requests for storage commitment", YES, ANEW)
    reports = HomeFile(
        "reports.sqlite", "drafts, and reports that wait for the study's owner", YES, ANEW,
        patients=True,
    )  # fmt: skip
    questions = HomeFile(
        "questions.sqlite", "questions between clinics, and answers", KEPT, ANEW, patients=True
    )
    prefetch_file = HomeFile("prefetch.json", "prefetched priors", YES, ANEW)
    migration_file = HomeFile("migration.json", "the source of a migration", KEPT, STOPS)
    migration_studies = HomeFile("migration.sqlite", "the studies of a migration", YES, ANEW)

    # ------------------------------------------------------------ research
    collections_file = HomeFile("collections.sqlite", "collections: keys and labels", KEPT, ANEW)
    collections = HomeFile("collections/", "the images of collections", NO, FAILS)
    reviews = HomeFile("reviews/", "unfinished de-identifications", NO, FAILS, patients=True)

    # ------------------------------------------------------------ operation
    history = HomeFile("history.json", "recent figures, for the page's charts", YES, ANEW)
    notified = HomeFile("notified.json", "problems that were sent as alerts", YES, ANEW)
    backups = HomeFile("backups.json", "folders and times of backups", NO, ANEW)
    encrypted_backups = HomeFile("backups-encrypted.json", "which folders have which key", NO, ANEW)
    backup_work = HomeFile(
        "backup.work/", "the lists of an encrypted backup in use", NO, UNREAD, patients=True
    )
    inherited_backup = HomeFile(
        "backups.inherited", "after a restore: `backup.folder`, until it is taken over", NO, UNREAD
    )
    former = HomeFile(
        "former/", "protected files that were replaced", KEPT_OFFLINE, UNREAD,
        patients=True,
    )  # fmt: skip
    restoring = HomeFile("restoring*.json", "an unfinished restore", NO, UNREAD)
    restored = HomeFile("restored.json", "mark: restored, and no member heard yet", NO, UNREAD)
    logs = HomeFile("logs/", "the log of the Windows service, and of `setup`", NO, UNREAD)
    running_file = HomeFile("running.json", "process and addresses of the node", NO, ANEW)
    lock_path = HomeFile("lock", "locked by the process that uses the home", NO, UNREAD)

    def damaged_with_patients(self) -> list[Path]:
        """The damaged databases that were set aside and can name patients, with their logs."""
        stores = (row for row in HOME_FILES if row.patients and row.name.endswith(".sqlite"))
        return [path for row in stores for path in self.folder.glob(f"{row.name}*.damaged")]


HOME_FILES = tuple(each for each in vars(HomeLayout).values() if isinstance(each, HomeFile))


def home_file(name: str) -> HomeFile | None:
    """Find a file's row by its path in the home. None means that a user has put it there."""
    for each in HOME_FILES:
        if fnmatchcase(name, each.name + "*" * each.name.endswith("/")):
            return each
    return None
