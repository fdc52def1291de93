"""Fake cryptography refuses what real cryptography refuses; archives match as real ones do."""

import pytest

from meshpacs.common.members import Member, Role
from meshpacs.query.query import Query
from meshpacs_sim.simulation.fake_archive import (
    FAMILIES,
    PATIENT_NAME,
    FixedArchive,
    by_name,
    clinic,
    every_study,
)
from meshpacs_sim.simulation.hosts import SIGNATURE_BYTES, FakeCrypto, simulated_node_id

ANNA, BERT = simulated_node_id(1, 0), simulated_node_id(1, 1)
MEMBERS = {node: Member(node, "somebody", Role.MEMBER) for node in (ANNA, BERT)}


def test_a_signature_depends_on_signer_context_body_and_membership() -> None:
    members = dict(MEMBERS)
    anna, bert = FakeCrypto(ANNA, members, 1), FakeCrypto(BERT, members, 1)
    signature = anna.sign(b"ask", b"body")
    assert len(signature) == SIGNATURE_BYTES
    assert bert.verify(ANNA, b"ask", b"body", signature)
    assert not bert.verify(BERT, b"ask", b"body", signature)
    assert not bert.verify(ANNA, b"done", b"body", signature)
    assert not bert.verify(ANNA, b"ask", b"bodY", signature)
    assert not bert.verify(ANNA, b"ask", b"body", bert.sign(b"ask", b"body"))
    del members[ANNA]
    assert not bert.verify(ANNA, b"ask", b"body", signature)


def test_bytes_cannot_move_between_context_and_body() -> None:
    anna = FakeCrypto(ANNA, MEMBERS, 1)
    assert anna.sign(b"a", b"bc") != anna.sign(b"ab", b"c")


def test_only_the_right_key_opens_unchanged_sealed_data() -> None:
    anna, bert = FakeCrypto(ANNA, MEMBERS, 1), FakeCrypto(BERT, MEMBERS, 1)
    public, private = anna.reply_keys()
    sealed = bert.seal(public, b"rows")
    assert len(sealed) == len(b"rows") + 48
    assert anna.unseal(public, private, sealed) == b"rows"
    other_public, other_private = anna.reply_keys()
    assert anna.unseal(other_public, other_private, sealed) is None
    assert anna.unseal(public, other_private, sealed) is None
    assert anna.unseal(public, private, sealed[:-1]) is None
    assert anna.unseal(public, private, b"short") is None
    for place in (0, 33, len(sealed) - 1):
        changed = bytearray(sealed)
        changed[place] ^= 1
        assert anna.unseal(public, private, bytes(changed)) is None


def test_the_studies_of_an_archive_depend_on_its_seed() -> None:
    assert clinic(1, 2, 20).search(every_study()) == clinic(1, 2, 20).search(every_study())
    assert clinic(1, 2, 20).search(every_study()) != clinic(2, 2, 20).search(every_study())


@pytest.mark.parametrize("pattern", ["bodel^*", "*á*", "garcia^*"])
def test_an_archive_is_searched_with_the_rules_of_real_queries(pattern: str) -> None:
    everything, _ = clinic(1, 2, 200).search(every_study())
    found, truncated = clinic(1, 2, 200).search(by_name(pattern))
    assert 0 < len(found) < len(everything) == 200
    assert not truncated
    families = {str(row.record[PATIENT_NAME][0]).split("^")[0] for row in found}
    assert families <= {*FAMILIES}


def test_fixed_rows_are_cut_at_the_limit_of_the_query() -> None:
    rows, _ = clinic(1, 2, 5).search(every_study())
    query = every_study()
    assert FixedArchive(rows).search(query) == (rows, False)
    assert FixedArchive(rows).search(Query(query.level, limit=3)) == (rows[:3], True)
