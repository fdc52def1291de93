"""`TextIndex`: the file `text.sqlite`, which follows the archive's index and can be made anew.

New instances are found by the numbers of the archive's transactions, so storing them costs nothing.
A study that loses instances or is corrected is in `IndexDatabase.outdated` before that commit: from
then on no search sees it, until its documents are replaced. The first use compares all studies,
which covers crashes and restored backups.

Removed words stay in FTS5's segments until these are merged, which `scrub` does. FTS5's own
`secure-delete` is not used: it changes the file's format, which SQLite before 3.42 cannot read.
"""

import heapq
import sqlite3
import threading
import time
import unicodedata
import zlib
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from hashlib import sha256
from itertools import groupby, islice
from operator import itemgetter

from meshpacs.archive import vacuum
from meshpacs.archive.context import Storage
from meshpacs.archive.index.readable_parts import SeriesPart
from meshpacs.archive.metadata import Metadata
from meshpacs.archive.text.documents import Document, make_document, pack_document, unpack_document
from meshpacs.archive.text.matches import OF_STUDY, SERIES_BITS, Matches, TextMatch
from meshpacs.archive.text.tokens import NAME, TOKENIZER, numbers_of, tokens_of
from meshpacs.common.disk import FULL_FLUSH, disk_fault, disk_faults, open_private, remove_file
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.dataset.words import split_words
from meshpacs.query.query import TextIndexOff
from meshpacs.query.text import TextQuery, parse_text

FILE = "text.sqlite"

VERSION = 4
"""The file's version. Raise it when the schema, the documents or their tokens change."""

SCHEMA = f"""
CREATE TABLE studies (
    study     INTEGER PRIMARY KEY,  -- this and the next three: as in the archive's index
    study_uid TEXT    NOT NULL,
    changed   INTEGER NOT NULL,
    instances INTEGER NOT NULL,
    patient   BLOB    NOT NULL      -- a digest, to count patients
);
CREATE TABLE series (
    document   INTEGER PRIMARY KEY,
    series_uid TEXT    NOT NULL,
    instances  INTEGER NOT NULL     -- those that could be read
);
CREATE TABLE documents (document INTEGER PRIMARY KEY, packed BLOB NOT NULL);
CREATE TABLE unscrubbed (one INTEGER PRIMARY KEY);
CREATE VIRTUAL TABLE tokens USING fts5(text, content='', columnsize=0, tokenize="{TOKENIZER}");
CREATE TABLE numbers (tag, document, number, PRIMARY KEY (tag, document, number)) WITHOUT ROWID;
"""

FREQUENT_PATIENTS = 10

STEP_S = 1.0
"""Seconds after which an indexing step ends, once its current study is done."""

STEP_STUDIES = 200

AT_ONCE_INSTANCES = 200
"""Maximum pending instances that a search indexes first; that takes up to 0.3 s."""

MAX_STRUCTURE_BYTES = 3000
"""The size of FTS5's structure record, two bytes for each level, at which the tokens are rebuilt.

In SQLite 3.37 and 3.40 each `optimize` adds two levels, and over 2,000 count as corruption.
"""

_STUDIES = "SELECT study, study_uid, changed, instance_count FROM studies"

_OF_OTHER_PATIENTS = (
    "SELECT sop_uid FROM studies AS own CROSS JOIN studies AS other USING (study_uid)"
    " CROSS JOIN series ON series.study = other.study CROSS JOIN instances USING (series)"
    " WHERE own.study = ? AND other.study != own.study"
)
"""SQL: the instances of a study's other patients, who can even share a series with this one."""


class _Damaged(Unavailable):
    """The text index is damaged, and must be rebuilt."""


class TextIndex:
    """The text index of one archive. All methods are for worker threads.

    They raise `TextIndexOff` if it is switched off, and searches `LocalFault` for an invalid text.
    """

    def __init__(self, storage: Storage, metadata: Metadata) -> None:
        """The file is opened at the first use."""
        self._storage = storage
        self._metadata = metadata
        self.path = storage.blobs.index_folder / FILE
        self.is_on = True
        made_with = f"{VERSION} {unicodedata.unidata_version} {storage.codec}"
        self._version = zlib.crc32(made_with.encode()) >> 1
        self._writing = threading.Lock()
        self._lock = threading.RLock()
        """Protects the fields below, and the opening and removal of the file."""
        self._pending: dict[int, int] = {}
        """The studies whose current state is not indexed yet, each with its last transaction."""
        self._position: int | None = None
        """`_pending` has all changes up to this transaction; None before the comparison."""
        self._is_scrubbed = False

    @property
    def is_current(self) -> bool:
        """Whether there is nothing to index or to scrub. It does not read the disk."""
        index = self._storage.index
        has_work = self._pending or index.outdated or not self._is_scrubbed
        return self._position == index.transactions[1] and not has_work

    # Searching

    @contextmanager
    def matching(
        self, text: str, without: Collection[str] = (), unless_named: Collection[str] = ()
    ) -> Iterator[Matches]:
        """Yield the matches of a text query among the studies that are indexed.

        The words in `without` are treated as if no study had them. A word in `unless_named` does
        not match a study that has it in a person's name.
        """
        query = parse_text(text)
        with self._open() as (con, outdated):
            match_part = partial(self._match_part, query)
            yield Matches(con, query, outdated, self._faults, match_part, without, unless_named)

    def _match_part(
        self, query: TextQuery, study: int, study_uid: str, series: Iterable[SeriesPart]
    ) -> TextMatch | None:
        """Evaluate a query in an index, in memory, that has only a part of one study."""
        with self._open() as (con, outdated):
            select = (
                "SELECT series_uid, instances, packed FROM series JOIN documents USING (document)"
            )
            rows = () if study in outdated else con.execute(f"{select} WHERE {OF_STUDY}", (study,))
            stored = {(uid, count): unpack_document(packed) for uid, count, packed in rows}
        with closing(sqlite3.connect(":memory:")) as con:
            con.executescript(SCHEMA)
            con.execute("INSERT INTO studies VALUES (0, ?, 0, 0, x'')", (study_uid,))
            for number, one_series in enumerate(series):
                document = (
                    stored.get((one_series.uid, len(one_series.sop_uids)))
                    if one_series.is_whole
                    else None
                )
                if document is None:
                    read = self._metadata.of_series(study_uid, one_series.uid, keep=False)
                    texts = (text for uid, text in read.instances() if uid in one_series.sop_uids)
                    document = make_document(texts, self._storage.codec)
                add_document(con, number, one_series.uid, len(one_series.sop_uids), document)
            matches = Matches(con, query, (), nullcontext)
            return matches.match(0) if matches.studies else None

    def search(self, text: str, withheld: Collection[str] = ()) -> list[TextMatch]:
        """One match for each study, in the order in which they were stored."""
        with self.matching(text) as matches:
            studies = {uid: study for study, uid in matches.study_uids().items()}
            return [matches.match(study) for uid, study in studies.items() if uid not in withheld]

    def studies(
        self, text: str, without: Collection[str] = (), unless_named: Collection[str] = ()
    ) -> set[str]:
        """The Study Instance UIDs of the matches."""
        with self.matching(text, without, unless_named) as matches:
            return set(matches.study_uids().values())

    def series(self, text: str) -> set[str]:
        """The UIDs of the series that make their studies match; see `Matches.series_uids`."""
        with self.matching(text) as matches:
            return matches.series_uids()

    def frequent(self, words: Iterable[str], not_in: Collection[int] = ()) -> set[str]:
        """Select the folded words that occur with many patients.

        They occur in no person's name, and in no attribute with one of the tags `not_in`.
        """
        prefixes = (NAME, *(f"_{tag:08x}_" for tag in not_in))
        named = "SELECT 1 FROM tokens WHERE tokens MATCH ? LIMIT 1"
        patients = (
            "SELECT study, patient FROM tokens CROSS JOIN studies"  # noqa: S608
            f" ON study = tokens.rowid >> {SERIES_BITS} WHERE tokens MATCH ?"
        )
        found = set()
        with self._open() as (con, outdated):
            for word in {word for word in words if split_words(word) == [word]}:
                excluded = " OR ".join(f'"{prefix}{word}"' for prefix in prefixes)
                if con.execute(named, (excluded,)).fetchone():
                    continue
                seen = set()
                for study, patient in con.execute(patients, (f'"{word}"',)):
                    if study not in outdated:
                        seen.add(patient)
                    if len(seen) == FREQUENT_PATIENTS:
                        found.add(word)
                        break
        return found

    def pending(self, withheld: Collection[str] = ()) -> int:
        """The number of studies that are not indexed yet, without the `withheld` ones."""
        with self._open(), self._lock, self._storage.index.reading() as con:
            select = "SELECT study_uid FROM studies WHERE study = ?"
            studies = self._pending
            uids = (row[0] for study in studies for row in con.execute(select, (study,)))
            return len(studies) - (sum(uid in withheld for uid in uids) if withheld else 0)

    def prepare_search(self, withheld: Collection[str] = ()) -> int:
        """Index the pending studies if they are few; returns how many are still `pending`."""
        if 0 < self.pending() <= AT_ONCE_INSTANCES:
            with self._lock:
                studies = list(self._pending)
            count = "SELECT instance_count FROM studies WHERE study = ?"
            rows = filter(None, (self._storage.index.fetch_one(count, study) for study in studies))
            if sum(row[0] for row in rows) <= AT_ONCE_INSTANCES:
                with suppress(MeshError):  # a full disk leaves the rest searchable
                    self.step(wait_s=STEP_S)
        return self.pending(withheld)

    # The file

    @contextmanager
    def _open(self) -> Iterator[tuple[sqlite3.Connection, set[int]]]:
        """Yield a connection in a transaction, and the studies that are outdated for it.

        The outdated studies must be ignored in the snapshot that the connection sees.
        """
        if not self.is_on:
            raise TextIndexOff(
                "The text index is switched off.", "Set search.text = true, and restart the node."
            )
        self._storage.blobs.check_folder()
        with self._lock:
            if self._position is None:
                with suppress(_Damaged), self._faults():
                    self._compare()
            if self._position is None:
                with self._faults():
                    self._compare()
            self._follow()
            outdated = set(self._storage.index.outdated)
            with self._faults():
                con = self._connect()
        with self._faults(), closing(con):
            yield con, outdated

    def _connect(self) -> sqlite3.Connection:
        if not self.path.exists():
            raise sqlite3.DatabaseError
        con = sqlite3.connect(self.path, isolation_level=None)
        try:
            con.execute(FULL_FLUSH)
            con.executescript(
                "PRAGMA synchronous = NORMAL; PRAGMA secure_delete = ON;"
                "PRAGMA temp_store = MEMORY; BEGIN; SELECT 1 FROM unscrubbed"
            )
        except BaseException:
            con.close()
            raise
        return con

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Translate errors, and remove the file if it is damaged."""
        try:
            yield
        except (sqlite3.Error, zlib.error) as error:
            code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
            is_damage = code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
            if isinstance(error, sqlite3.Error) and not is_damage:
                raise disk_fault(error, self.path) from error
            self.remove()
            raise _Damaged(
                "The text index was damaged, and is being rebuilt.", "Ask again."
            ) from error

    def remove(self) -> None:
        """Delete the file. If the index is on, all studies are then pending."""
        with self._lock, vacuum.writing(self.path), disk_faults(self.path):
            self._position = None
            self._pending = {}
            for ending in ("", "-wal", "-shm"):
                remove_file(self.path.with_name(FILE + ending), missing_ok=True)

    def _create(self) -> None:
        """Create an empty file, unless a file of the current version exists."""
        if self.path.exists():
            with closing(sqlite3.connect(self.path)) as con:
                if con.execute("PRAGMA user_version").fetchone() == (self._version,):
                    return
        self.remove()
        with disk_faults(self.path):
            open_private(self.path, "xb").close()
        with closing(sqlite3.connect(self.path, isolation_level=None)) as con:
            con.executescript(
                "PRAGMA synchronous = NORMAL; PRAGMA journal_mode = WAL;"
                f"BEGIN; {SCHEMA} PRAGMA user_version = {self._version}; COMMIT"
            )

    def _compare(self) -> None:
        """Find the studies in which the file differs from the archive."""
        index = self._storage.index
        pending = {}
        _, position = index.transactions
        self._create()
        with closing(self._connect()) as con, index.reading() as archive:
            indexed = con.execute(
                "SELECT study, study_uid, changed, instances, 'text' FROM studies ORDER BY study"
            )
            stored = ((*row, "archive") for row in archive.execute(f"{_STUDIES} ORDER BY study"))
            both = heapq.merge(self._checked(indexed), stored, key=itemgetter(0))
            for study, rows in groupby(both, itemgetter(0)):
                states = {row[4]: row[:4] for row in rows}
                if states.get("text") != states.get("archive"):
                    if "text" in states:
                        index.outdated.setdefault(study, 0)
                    if "archive" in states:
                        pending[study] = int(states["archive"][2])
        self._position = position
        self._pending = pending

    def _checked(self, rows: sqlite3.Cursor) -> Iterator[tuple[int, str, int, int, str]]:
        """Yield the rows, translating their errors.

        Otherwise damage to the text index could be mistaken for damage to the archive's index.
        """
        with self._faults():
            yield from rows

    def _follow(self) -> None:
        index = self._storage.index
        _, ended = index.transactions
        if ended != self._position:
            with index.reading() as con:
                changed = "SELECT study, changed FROM studies WHERE changed > ?"
                self._pending.update(con.execute(changed, (self._position,)))
                for study in index.outdated.copy():
                    if row := con.execute(f"{_STUDIES} WHERE study = ?", (study,)).fetchone():
                        self._pending[study] = row[2]
                    else:
                        self._pending.pop(study, None)
            self._position = ended

    # Filling

    def catch_up(self) -> None:
        """Index all pending studies now, and scrub the file."""
        while self.step():
            pass
        self.scrub()

    def catch_up_within(self, seconds: float) -> bool:
        """Index the studies stored before this call; False if that takes more than `seconds`."""
        end_s = time.monotonic() + seconds
        _, until = self._storage.index.transactions
        while self.step(until):
            if time.monotonic() > end_s:
                return False
        return True

    def step(
        self, until: float = float("inf"), *, slowly: bool = False, wait_s: float = -1
    ) -> bool:
        """Remove outdated studies, and index some pending ones; False if there was nothing to do.

        Studies that have changed after the transaction `until` are left for later. `slowly` marks
        background work. `wait_s` is how long to wait for another thread's step.
        """
        if not self._writing.acquire(timeout=wait_s):
            return False
        try:
            with vacuum.writing(self.path):
                removed = self._remove_outdated()
                return self._index_pending(until, slowly=slowly) or removed
        finally:
            self._writing.release()

    def _remove_outdated(self) -> bool:
        index = self._storage.index
        _, ended = index.transactions
        studies = [item for item in index.outdated.copy().items() if item[1] <= ended]
        if not (studies := studies[:STEP_STUDIES]):
            return False
        with self._open() as (con, _):
            for study, _ in studies:
                query = f"SELECT document FROM series WHERE {OF_STUDY}"  # noqa: S608
                for (document,) in con.execute(query, (study,)).fetchall():
                    _remove_document(con, document)
                    con.execute("INSERT OR IGNORE INTO unscrubbed VALUES (1)")
                con.execute("DELETE FROM studies WHERE study = ?", (study,))
            con.execute("COMMIT")
        self._is_scrubbed = False
        with self._lock:
            for study, transaction in studies:
                if row := index.fetch_one(f"{_STUDIES} WHERE study = ?", study):
                    self._pending[study] = row[2]
                index.forget_outdated(study, transaction)
        return True

    def _index_pending(self, until: float, *, slowly: bool) -> bool:
        end_s = time.monotonic() + STEP_S
        done = []
        with self._open() as (con, outdated):
            with self._lock:
                pending = self._pending  # `remove` replaces it
                # The newest first: after an update they are searched long before all are indexed.
                due = (
                    item
                    for item in reversed(pending.items())
                    if item[1] <= until and item[0] not in outdated
                )
                studies = list(islice(due, STEP_STUDIES))
            if studies:
                with disk_faults(self.path):
                    self._storage.blobs.space.require(0, "the text index")
            for study, changed in studies:
                self._index_study(con, study, slowly=slowly)
                done.append((study, changed))
                if time.monotonic() > end_s:
                    break
            con.execute("COMMIT")
        with self._lock:
            for study, changed in done:
                if pending.get(study) == changed:
                    del pending[study]
        return bool(done)

    def _index_study(self, con: sqlite3.Connection, study: int, *, slowly: bool) -> None:
        """Write the documents of a study's new series, and of those that have grown."""
        with self._storage.index.reading() as archive:
            row = archive.execute(f"{_STUDIES} WHERE study = ?", (study,)).fetchone()
            query = "SELECT coalesce(patient_id, names) FROM studies WHERE study = ?"
            patient = archive.execute(query, (study,)).fetchone()
            query = "SELECT series_uid, instance_count FROM series WHERE study = ? ORDER BY series"
            series = archive.execute(query, (study,)).fetchmany(2**SERIES_BITS)
            of_others = {uid for (uid,) in archive.execute(_OF_OTHER_PATIENTS, (study,))}
        if row is None:
            return
        query = f"SELECT document, series_uid, instances FROM series WHERE {OF_STUDY}"  # noqa: S608
        known = {document: tuple(rest) for document, *rest in con.execute(query, (study,))}
        for document, (series_uid, count) in enumerate(series, study << SERIES_BITS):
            if known.get(document) != (series_uid, count):
                read = self._metadata.of_series(row[1], series_uid, slowly=slowly, keep=False)
                if read.missing:  # raises if that is because the archive was closed meanwhile
                    self._storage.index.fetch_one("SELECT 1")
                texts = (text for uid, text in read.instances() if uid not in of_others)
                values = make_document(texts, self._storage.codec)
                if document in known:
                    _remove_document(con, document)
                add_document(con, document, series_uid, count - read.missing, values)
        digest = sha256(patient[0].encode()).digest()[:8]
        con.execute("INSERT OR REPLACE INTO studies VALUES (?, ?, ?, ?, ?)", (*row, digest))

    def unreadable(self) -> int:
        """The number of instances that are left out, because their metadata could not be read."""
        total = "(SELECT coalesce(sum(instances), 0) FROM {})".format
        with self._open() as (con, _):
            return int(con.execute(f"SELECT {total('studies')} - {total('series')}").fetchone()[0])

    def scrub(self) -> bool:
        """Overwrite the words of removed studies in the file; False if there are none."""
        with self._writing, vacuum.writing(self.path), self._open() as (con, _):
            # 0.5.0 may have left removed words. A rebuild takes too long for an upgrade step.
            if not self._is_scrubbed and _needs_rebuild(con):
                con.execute("INSERT OR IGNORE INTO unscrubbed VALUES (1)")
            if not con.execute("SELECT 1 FROM unscrubbed").fetchone():
                self._is_scrubbed = True
                return False
            _drop_removed_tokens(con)
            con.execute("COMMIT")
            is_busy, _, _ = con.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if not is_busy:
                con.execute("DELETE FROM unscrubbed")
            self._is_scrubbed = not is_busy
            return True


def _drop_removed_tokens(con: sqlite3.Connection) -> None:
    """Merge FTS5's segments. Where that is not enough, rebuild them, which takes much longer."""
    if len(_structure(con)) < MAX_STRUCTURE_BYTES:
        con.execute("INSERT INTO tokens (tokens) VALUES ('optimize')")
    if _needs_rebuild(con):
        con.execute("INSERT INTO tokens (tokens) VALUES ('delete-all')")
        documents = con.execute("SELECT document, packed FROM documents ORDER BY document")
        con.executemany(
            "INSERT INTO tokens (rowid, text) VALUES (?, ?)",
            ((document, tokens_of(unpack_document(packed))) for document, packed in documents),
        )


def _needs_rebuild(con: sqlite3.Connection) -> bool:
    """Whether FTS5 has too many levels, or its last `optimize` may have kept removed words.

    A removal writes the words once more, as delete markers. Only a merge into the last level drops
    these, and `optimize` does not always reach that level.
    """
    structure = _structure(con)
    has_levels = any(structure[4:5])
    is_last_level_empty = has_levels and structure.endswith(bytes(2))
    return is_last_level_empty or len(structure) >= MAX_STRUCTURE_BYTES


def _structure(con: sqlite3.Connection) -> bytes:
    """FTS5's structure record, which lists the segments of each level.

    The number of levels follows a cookie of four bytes. The levels come last, and an empty one is
    two zero bytes.
    """
    row = con.execute("SELECT block FROM tokens_data WHERE id = 10").fetchone()
    if row is None:
        raise sqlite3.DatabaseError
    return bytes(row[0])


def add_document(
    con: sqlite3.Connection, document: int, series_uid: str, instances: int, values: Document
) -> None:
    con.execute("INSERT INTO series VALUES (?, ?, ?)", (document, series_uid, instances))
    con.execute("INSERT INTO documents VALUES (?, ?)", (document, pack_document(values)))
    con.execute("INSERT INTO tokens (rowid, text) VALUES (?, ?)", (document, tokens_of(values)))
    numbers = ((tag, document, number) for tag, number in numbers_of(values))
    con.executemany("INSERT OR IGNORE INTO numbers VALUES (?, ?, ?)", numbers)


def _remove_document(con: sqlite3.Connection, document: int) -> None:
    query = "DELETE FROM documents WHERE document = ? RETURNING packed"
    ((packed,),) = con.execute(query, (document,)).fetchall()
    values = unpack_document(packed)
    con.execute("DELETE FROM series WHERE document = ?", (document,))
    tags = ((tag, document) for tag, _, _ in values)
    con.executemany("DELETE FROM numbers WHERE tag = ? AND document = ?", tags)
    con.execute(
        "INSERT INTO tokens (tokens, rowid, text) VALUES ('delete', ?, ?)",
        (document, tokens_of(values)),
    )
