"""The tables of the `LeaseTable`, and conditions for queries on them."""

from collections.abc import Iterable

from meshpacs.common.ids import NodeId

SCHEMA = """
-- Studies whose copies this node decides about, or of which it holds a copy for others.
CREATE TABLE IF NOT EXISTS studies (
    study     INTEGER PRIMARY KEY,
    study_uid TEXT    NOT NULL UNIQUE,
    key       INTEGER NOT NULL,            -- a hash of the UID; its last bits are the group
    origin    BLOB    NOT NULL,            -- its owner, unless that has a successor
    decider   BLOB    NOT NULL,
    root      BLOB    NOT NULL,            -- of the newest state: that with the most instances
    instances INTEGER NOT NULL,
    bytes     INTEGER NOT NULL,
    changed_s INTEGER NOT NULL,
    wanted    INTEGER NOT NULL DEFAULT 0,  -- copies wanted; 0: the least; or `RESTRICTED`
    declined  INTEGER NOT NULL DEFAULT 0,  -- deleted here, or partly erased: not fetched again
    good      INTEGER NOT NULL DEFAULT 0,  -- copies that count
    lacking   INTEGER NOT NULL DEFAULT 0   -- copies to be made; 0 where another member decides
);
CREATE INDEX IF NOT EXISTS studies_owed ON studies (good, changed_s DESC, study DESC)
    WHERE lacking > 0;
CREATE INDEX IF NOT EXISTS studies_uncounted ON studies (study) WHERE good = 0;
CREATE INDEX IF NOT EXISTS studies_origin ON studies (origin);
CREATE INDEX IF NOT EXISTS studies_decider ON studies (decider);

-- Who holds a study. A holder's own copy is a row, too.
CREATE TABLE IF NOT EXISTS copies (
    study     INTEGER NOT NULL,
    holder    BLOB    NOT NULL,
    root      BLOB    NOT NULL,            -- of the state that it holds
    held      INTEGER NOT NULL,            -- instances of that state
    size      INTEGER NOT NULL,            -- bytes of that state
    until_s   INTEGER NOT NULL,            -- the end of its lease
    leaving   INTEGER NOT NULL DEFAULT 0,  -- the lease is not renewed
    failed    INTEGER NOT NULL DEFAULT 0,  -- the last proof was wrong or missing
    PRIMARY KEY (study, holder)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS copies_holder ON copies (holder);
-- Queries use it if they have `+holder`, so that the index before does not suit them.
CREATE INDEX IF NOT EXISTS copies_leaving ON copies (until_s) WHERE leaving;

-- Members whose copies count as lost.
CREATE TABLE IF NOT EXISTS gone (node BLOB PRIMARY KEY) WITHOUT ROWID;

-- Members whose studies were handed over to another one.
CREATE TABLE IF NOT EXISTS successors (origin BLOB PRIMARY KEY, owner BLOB NOT NULL) WITHOUT ROWID;

-- Who may hold the studies of an origin. Without a row everybody may.
CREATE TABLE IF NOT EXISTS allowed (
    origin BLOB NOT NULL,
    holder BLOB NOT NULL,
    PRIMARY KEY (origin, holder)
) WITHOUT ROWID;

-- Studies that this node coordinates only for its additions, each with its true origin.
CREATE TABLE IF NOT EXISTS added_to (study INTEGER PRIMARY KEY, belongs_to BLOB NOT NULL);
CREATE TRIGGER IF NOT EXISTS forget_added AFTER DELETE ON studies BEGIN
    DELETE FROM added_to WHERE study = OLD.study;
END;

-- Other origins under which holders list a study. Their manifests may never come here.
CREATE TABLE IF NOT EXISTS further_origins (
    study  INTEGER NOT NULL,
    holder BLOB    NOT NULL,
    origin BLOB    NOT NULL,
    PRIMARY KEY (study, holder)
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS forget_origins AFTER DELETE ON studies BEGIN
    DELETE FROM further_origins WHERE study = OLD.study;
END;

-- Own studies whose copy here was deleted or lost. They are remembered even if nobody holds them.
CREATE TABLE IF NOT EXISTS absent (study INTEGER PRIMARY KEY);

-- Members whose rows in the tables above have changed since their studies were counted.
CREATE TABLE IF NOT EXISTS changed_members (
    node  BLOB    PRIMARY KEY,
    after INTEGER NOT NULL                 -- up to this study it is done
) WITHOUT ROWID;

-- The day on which each clinic has last used a study.
CREATE TABLE IF NOT EXISTS retrievals (
    study_uid TEXT    NOT NULL,
    clinic    BLOB    NOT NULL,
    day       INTEGER NOT NULL,
    PRIMARY KEY (study_uid, clinic, day)
) WITHOUT ROWID;

-- How many instances the clinic had after that use.
CREATE TABLE IF NOT EXISTS cached_at (
    study_uid TEXT    NOT NULL,
    clinic    BLOB    NOT NULL,
    instances INTEGER NOT NULL,
    PRIMARY KEY (study_uid, clinic)
) WITHOUT ROWID;

-- Studies whose demand has fallen, until their surplus leases have ended. Other surplus copies, as
-- of a member that was gone, stay until their space is needed: they save the next repair.
CREATE TABLE IF NOT EXISTS lowered (study_uid TEXT PRIMARY KEY) WITHOUT ROWID;

-- Leases that this node has granted to a further owner of a study, until their next renewal.
CREATE TABLE IF NOT EXISTS other_leases (
    coordinator BLOB NOT NULL,
    study_uid   TEXT NOT NULL,
    PRIMARY KEY (coordinator, study_uid)
) WITHOUT ROWID;

-- The version of this node's copy that one of a study's several owners has a lease for, if that is
-- not the one in `copies`. All its instances are here, though perhaps as inactive versions.
CREATE TABLE IF NOT EXISTS leased_versions (
    study       INTEGER NOT NULL,
    coordinator BLOB    NOT NULL,
    root        BLOB    NOT NULL,
    held        INTEGER NOT NULL,
    size        INTEGER NOT NULL,
    holder      BLOB    NOT NULL,          -- this node, for the triggers
    PRIMARY KEY (study, coordinator)
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS versions_removed AFTER DELETE ON copies BEGIN
    DELETE FROM leased_versions WHERE study = OLD.study AND holder = OLD.holder;
END;
CREATE TRIGGER IF NOT EXISTS versions_shrunk AFTER UPDATE OF held ON copies
    WHEN NEW.held < OLD.held BEGIN
    DELETE FROM leased_versions WHERE study = OLD.study AND holder = OLD.holder;
END;

-- Copies of erased or restricted studies, until their holder renews its leases without them.
CREATE TABLE IF NOT EXISTS withdrawn_copies (holder BLOB NOT NULL, root BLOB NOT NULL);

-- The ages of own studies, in days since 1970. Unlike `retrievals`, it keeps the last use for good.
CREATE TABLE IF NOT EXISTS ages (
    study    INTEGER PRIMARY KEY,
    date_day INTEGER NOT NULL,             -- its date, or its receipt if that is earlier
    used_day INTEGER NOT NULL,
    moves    INTEGER NOT NULL DEFAULT 0,   -- since that use
    day      INTEGER AS (max(date_day, used_day)) STORED
);
CREATE INDEX IF NOT EXISTS ages_unmoved ON ages (day) WHERE moves = 0;

-- Moves that are under way.
CREATE TABLE IF NOT EXISTS moving (
    study   INTEGER PRIMARY KEY,
    target  BLOB    NOT NULL,
    since_s INTEGER NOT NULL
);

-- Copies that must make way at a full always-on holder.
CREATE TABLE IF NOT EXISTS displaced (
    study  INTEGER NOT NULL,
    holder BLOB    NOT NULL,
    PRIMARY KEY (study, holder)
) WITHOUT ROWID;

-- No study may inherit these rows with the number of a removed one.
CREATE TRIGGER IF NOT EXISTS forget_moves AFTER DELETE ON studies BEGIN
    DELETE FROM ages WHERE study = OLD.study;
    DELETE FROM moving WHERE study = OLD.study;
    DELETE FROM displaced WHERE study = OLD.study;
END;

-- Members that are or were always on.
CREATE TABLE IF NOT EXISTS always_on (
    node      BLOB    PRIMARY KEY,
    offered   INTEGER NOT NULL,            -- bytes, at the last clear change
    most_used INTEGER NOT NULL,            -- bytes, since it was new, resized or emptied
    by_age    INTEGER NOT NULL             -- only displaced copies give way there
) WITHOUT ROWID;

-- Members at which extra copies must give way, by the space that they have last reported.
CREATE TABLE IF NOT EXISTS shortages (node BLOB PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;
"""

RESTRICTED = -1
"""The value of the column `wanted` for a study that only its owner may hold."""

_RULING = "coalesce((SELECT belongs_to FROM added_to WHERE study = studies.study), studies.origin)"

EXCLUDED = (
    f"({_RULING} IN (SELECT origin FROM allowed) AND copies.holder != studies.origin"  # noqa: S608
    " AND NOT EXISTS (SELECT 1 FROM allowed"
    f" WHERE allowed.origin = {_RULING} AND allowed.holder = copies.holder))"
)
"""SQL condition: the study's owner does not allow this copy."""

IS_KEPT = f"(NOT leaving OR {EXCLUDED})"
"""SQL condition: the copy exists. A barred holder ends its lease, but keeps it until released."""

COUNTS = (
    "(copies.root = studies.root AND NOT leaving AND NOT failed"
    f" AND holder NOT IN gone AND NOT {EXCLUDED})"
)
"""SQL condition: the copy counts."""


def listed(nodes: Iterable[NodeId]) -> str:
    """These members as an SQL list."""
    return "(" + ", ".join(f"x'{node.hex()}'" for node in nodes) + ")"


def owned_by(node: NodeId) -> str:
    """An SQL condition: this member owns the study."""
    member = f"x'{node.hex()}'"
    return (
        f"(origin = {member} OR origin IN (SELECT origin FROM successors WHERE owner = {member}))"  # noqa: S608
    )
