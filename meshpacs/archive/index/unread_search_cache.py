"""`UnreadStudies`: finds the few studies that wait for a report without reading all others.

It keeps candidates in memory. The first search after a start reads all studies, and later ones
only those that have changed. The search itself tests each candidate again.
"""

import json
import sqlite3
from collections.abc import Collection, Iterable
from threading import Lock

from meshpacs.archive.index import reopenings
from meshpacs.archive.index.database import IndexDatabase
from meshpacs.archive.index.report_needs import NEEDS_REPORT, is_owned, set_marks
from meshpacs.archive.index.reported_or_unread import COVERED, HAS_IMAGES, IS_REPORTED
from meshpacs.common.ids import NodeId
from meshpacs.query.reported_images import Reopening

WAITS = f"coalesce({NEEDS_REPORT}, {HAS_IMAGES})"
"""SQL: the study `t` waits for a report unless it has one."""

IS_NO_PRIOR = f"coalesce({NEEDS_REPORT}, {COVERED} NOT NULL)"
"""SQL: unless the study `t` is reported, other clinics list it as unread whatever its age."""

MAX_CANDIDATES = 10_000
"""With more candidates, a page fills sooner if all studies are read in sort order."""

_STEP_END = (
    "SELECT max(changed) FROM (SELECT changed FROM studies WHERE changed > ? ORDER BY 1 LIMIT 2000)"
)
"""SQL: the last transaction of the next step. A search that is cancelled keeps its whole steps."""

_AMONG = "IN (SELECT value FROM json_each(?))"


class UnreadStudies:
    """For worker threads."""

    def __init__(self, index: IndexDatabase) -> None:
        self._index = index
        self._own = _Candidates(index)
        self._no_priors = _Candidates(index)

    def own(self, node: NodeId, predecessors: Collection[NodeId]) -> list[int]:
        """The rows of the studies that may be this node's and unread."""
        count = "SELECT count(*) FROM manifests WHERE origin = ?"
        inherited = [self._index.fetch_one(count, node) for node in predecessors]
        may_own = f"(t.study IN received_studies OR {is_owned(node, predecessors)})"
        return self._own.rows(f"{may_own} AND {WAITS}", inherited)

    def no_priors(self) -> list[int]:
        """The rows of the unreported studies that may fulfil `IS_NO_PRIOR`."""
        return self._no_priors.rows(IS_NO_PRIOR)

    def mark(self, uids: Collection[str], owned: str, seen: int, *, mark: bool | None) -> list[str]:
        """See `set_marks`."""
        changed = self._index.write(lambda tx: set_marks(tx.con, uids, owned, seen, mark=mark))
        self._test_again(changed)
        return changed

    def reopen(self, request: tuple[str, str, str], owned: str, cause: Reopening) -> None:
        """See `reopenings.note_request`."""
        self._test_again(
            self._index.write(
                lambda tx: reopenings.note_request(tx.con, request, owned, cause=cause)
            )
        )

    def end_questions(self, uids: Collection[str]) -> None:
        """See `reopenings.end_questions`."""
        self._index.write(lambda tx: reopenings.end_questions(tx.con, uids))
        self._test_again(uids)

    def has_imported(self) -> bool:
        """Whether any study may wait for no report because it was old at its import."""
        query = "SELECT 1 FROM report_needs WHERE imported_day NOT NULL AND NOT is_due"
        return self._index.fetch_one(query) is not None

    def note_requests(self, requests: Iterable[tuple[str, str, str]]) -> None:
        """Let imported studies wait for a report from now on.

        A request has a Study Instance UID, an accession number and a Patient ID. It names a study
        by the first, or by the other two.
        """
        uids = self._index.column(
            "SELECT study_uid FROM report_needs WHERE +imported_day AND NOT is_due AND study_uid IN"
            " (SELECT json_extract(value, '$[0]') FROM json_each(?1) UNION ALL SELECT study_uid"
            "  FROM json_each(?1) CROSS JOIN studies WHERE accession = json_extract(value, '$[1]')"
            "  AND +patient_id = json_extract(value, '$[2]'))",
            json.dumps(list(requests)),
        )
        if uids:
            update = f"UPDATE report_needs SET is_due = 1 WHERE study_uid {_AMONG}"  # noqa: S608
            self._index.execute(update, json.dumps(uids))
            self._test_again(uids)

    def _test_again(self, uids: Collection[str]) -> None:
        for candidates in (self._own, self._no_priors):
            candidates.test_again(uids)


class _Candidates:
    """The unreported studies that fulfil a condition, and possibly some removed ones."""

    def __init__(self, index: IndexDatabase) -> None:
        self._index = index
        self._lock = Lock()
        self._condition = ""
        self._basis: object = None
        self._rows: set[int] = set()
        self._changed = -1
        self._results: set[str] = set()

    def rows(self, condition: str, basis: object = None) -> list[int]:
        """The studies' rows. All are tested again if the condition or its `basis` is new."""
        with self._lock, self._index.reading() as con:
            if (condition, basis) != (self._condition, self._basis):
                self._condition = condition
                self._basis = basis
                self._changed = -1
            self._follow_results(con)
            while (last := con.execute(_STEP_END, (self._changed,)).fetchone()[0]) is not None:
                self._test(con, "changed > ? AND changed <= ?", self._changed, last)
                self._changed = last
            return list(self._rows)

    def test_again(self, uids: Collection[str]) -> None:
        with self._lock:
            if self._condition:
                changed, self._changed = self._changed, -1  # if this fails, all are tested
                with self._index.reading() as con:
                    self._test(con, f"study_uid {_AMONG}", json.dumps(list(uids)))
                self._changed = changed

    def _follow_results(self, con: sqlite3.Connection) -> None:
        """Test the studies whose report has turned out to be a program's result."""
        if con.execute("SELECT count(*) FROM program_results").fetchone()[0] == len(self._results):
            return
        results = {root for (root,) in con.execute("SELECT * FROM program_results")}
        has_root = (
            "study IN (SELECT study FROM contents JOIN instances USING (content)"
            " JOIN series USING (series) WHERE root = ?)"
        )
        for root in results - self._results if self._changed >= 0 else ():
            self._test(con, has_root, bytes.fromhex(root))
        self._results = results

    def _test(self, con: sqlite3.Connection, selection: str, *values: object) -> None:
        tested = f"SELECT json_group_array(study) FROM studies t WHERE {selection}"  # noqa: S608
        passed = f"{tested} AND {self._condition} AND NOT {IS_REPORTED}"
        old, new = (
            json.loads(con.execute(query, values).fetchone()[0]) for query in (tested, passed)
        )
        self._rows.difference_update(old)
        self._rows.update(new)
