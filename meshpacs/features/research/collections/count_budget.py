"""The privacy budget: the counts that each asker has had in a month, whose ε values add up.

An answer and its cost are one row, so neither is stored without the other. No row has a word of the
query, which may be a name.

A repeated query costs nothing. The stated margin, the number of counts left, and the refusal of an
asker or query do not depend on the archive's contents.
"""

import hashlib
from sqlite3 import Connection
from typing import NamedTuple

from meshpacs.archive.text.tokens import phrases_of, ranges_of
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_COUNTS_A_MONTH
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import NUMBER_VRS
from meshpacs.query.text import AnyOf, Not, Term, TextQuery, vr_of

EPSILON_UNITS = 1000
"""ε is stored and sent in thousandths, which add up exactly."""

MONTHS_KEPT = 12
"""Months whose counts stay stored, so that setting the clock back renews no budget."""


class StoredCount(NamedTuple):
    epsilon: int
    patients: int
    margin: int
    is_rare: bytes
    """For each word of the query, in sorted order, 1 if it is rare and 0 if not."""


class CountBudget(Frozen):
    """One asker's budget in one month. The methods run in a transaction."""

    asker: NodeId
    month: str
    total: int
    epsilon: int
    """The cost of a new count."""

    def left(self, con: Connection) -> int:
        """The number of new counts that the asker can still have."""
        select = "SELECT count(*), total(epsilon) FROM counted WHERE month = ? AND asker = ?"
        counts, spent = con.execute(select, (self.month, self.asker)).fetchone()
        return max(0, int(min(MAX_COUNTS_A_MONTH - counts, (self.total - spent) // self.epsilon)))

    def stored(self, query: TextQuery, con: Connection) -> StoredCount | None:
        """The stored answer to this query; None if the query is new.

        Raises:
            LocalFault: it is new, and the budget is spent.
        """
        select = """SELECT epsilon, patients, margin, is_rare FROM counted
            WHERE month = ? AND asker = ? AND query = ?"""
        if row := con.execute(select, (self.month, self.asker, query_key(query))).fetchone():
            return StoredCount(*row)
        if not self.left(con):
            raise LocalFault(
                "This node has spent its privacy budget there. Until next month, only earlier "
                "queries are answered."
            )
        return None

    def spend(self, query: TextQuery, count: StoredCount, con: Connection) -> StoredCount:
        """Store a count, and return the one to send: a concurrent request may have been first.

        Raises:
            LocalFault: the budget is spent.
        """
        if first := self.stored(query, con):
            return first
        con.execute(
            """DELETE FROM counted WHERE month != ? AND month NOT IN
            (SELECT DISTINCT month FROM counted ORDER BY month DESC LIMIT ?)""",
            (self.month, MONTHS_KEPT),
        )
        row = (self.month, self.asker, query_key(query), *count)
        con.execute("INSERT INTO counted VALUES (?, ?, ?, ?, ?, ?, ?)", row)
        return count


def query_key(query: TextQuery) -> bytes:
    """A digest that ignores case, order, repetition, parentheses and how numbers are written.

    Queries with one key have the same matches and words. An equivalent one with another key is
    paid for again, so the guarantee does not depend on this.
    """
    return hashlib.sha256(repr(_normal_form(query, is_negated=False)).encode()).digest()


def _normal_form(query: TextQuery, *, is_negated: bool) -> tuple[object, ...]:
    """An operator and its sorted operands, with all negations moved to the terms."""
    if isinstance(query, Not):
        return _normal_form(query.part, is_negated=not is_negated)
    if isinstance(query, Term):
        sign = "-" if is_negated else "+"
        ranges = ranges_of(query)
        if ranges and query.tag and vr_of(query.tag) in {*NUMBER_VRS, "AS", "DA"}:
            return sign, query.tag, *map(float, ranges[0])
        return sign, query.tag, phrases_of(query)
    operator = "or" if isinstance(query, AnyOf) != is_negated else "and"
    forms = {_normal_form(part, is_negated=is_negated) for part in query.parts}
    if len(forms) == 1:
        return forms.pop()
    operands = {
        operand for form in forms for operand in (form[1:] if form[0] == operator else [form])
    }
    return operator, *sorted(operands, key=repr)
