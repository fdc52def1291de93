"""Random histories hold, and the campaign finds and shrinks a fault that is planted."""

import tomllib
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from meshpacs.archive.visibility import Visibility
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.key_answers import KeyAnswers
from meshpacs.node.hiding import name_exchange
from meshpacs.node.outgoing.gate import Gate
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.grants import Grants
from meshpacs.node.readers.lists import ReaderLists
from meshpacs.node.replication.copy_permission import OfferCheck
from meshpacs.node.replication.fetched_cache import FetchedCache
from meshpacs.node.replication.last_copies import LastCopies
from meshpacs.node.restrictions.covered_studies import CoveredStudies
from meshpacs.node.restrictions.earlier_copies import EarlierCopies
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.opted_out_studies import OptedOutStudies
from meshpacs.node.restrictions.patient_studies import PatientStudies
from meshpacs.operation.backup.old_home_import import OldHomeImport
from tests.campaigns.lifecycle.histories import Runner
from tests.campaigns.lifecycle.steps import read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.costs import sampled

pytestmark = pytest.mark.timeout(300)

FOUND = tomllib.loads(Path(__file__).with_name("found.toml").read_text(encoding="utf-8"))


@pytest.fixture(scope="module")
def runner(tmp_path_factory: pytest.TempPathFactory) -> Runner:
    """Founds each mesh once. Every history gets a copy of its homes."""
    return Runner(tmp_path_factory.mktemp("histories"))


@pytest.mark.expensive
@pytest.mark.parametrize("rule", FOUND)
def test_a_history_that_has_found_a_fault_holds(runner: Runner, rule: str) -> None:
    steps = read_steps(FOUND[rule]["steps"])
    history = runner.replay(FOUND[rule]["seed"], steps)
    assert history.violation is None, str(history)


@pytest.mark.expensive
def test_a_study_that_has_made_room_follows_later_decisions(tmp_path: Path) -> None:
    steps = read_steps("""
        receive North 1 A1; wait_eight_days; make_room North; make_room North; fetch North 1;
        make_room North; restrict North A1""")
    history = Runner(tmp_path).replay(1, steps)
    assert history.violation is None, str(history)


@pytest.mark.expensive
def test_the_record_of_a_deleted_study_does_not_outlast_its_erasure(tmp_path: Path) -> None:
    steps = read_steps("""
        receive North 1 A1; fetch South 1; delete North 1; correct North 1; delete North 1;
        back_up North; erase North 1; lose_host North""")
    history = Runner(tmp_path).replay(1, steps)
    assert history.violation is None, str(history)


@pytest.mark.expensive
def test_a_snapshot_brings_back_no_earlier_list_of_readers(tmp_path: Path) -> None:
    steps = read_steps("""
        take_snapshot East; toggle_relay; toggle_relay; receive East 2 B2;
        limit_browsing East East; toggle_relay; go_back East; change_side East; toggle_relay""")
    history = Runner(tmp_path, subject="routers").replay(9, steps)
    assert history.violation is None, str(history)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled([1, 2, 3, 4], every=4))
def test_the_rules_hold_in_a_random_history(tmp_path: Path, seed: int) -> None:
    history = Runner(tmp_path).random(seed, 40)
    assert history.violation is None, str(history)
    assert len(history.steps) > 40


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled([1, 2, 3, 4], every=4))
def test_the_rules_hold_if_no_clinic_can_be_dialled(tmp_path: Path, seed: int) -> None:
    history = Runner(tmp_path, subject="routers").random(seed, 40)
    assert history.violation is None, str(history)
    assert len(history.steps) > 40


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled([1, 2, 3, 4], every=4))
def test_the_rules_hold_if_clinics_hide_their_patients(tmp_path: Path, seed: int) -> None:
    history = Runner(tmp_path, subject="hiding").random(seed, 40)
    assert history.violation is None, str(history)
    assert len(history.steps) > 40


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled([1, 2, 3, 4], every=4))
def test_the_rules_hold_if_corrections_need_keys(tmp_path: Path, seed: int) -> None:
    history = Runner(tmp_path, subject="keys").random(seed, 40)
    assert history.violation is None, str(history)


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "rule"),
    [
        ((Visibility, "set_locked", lambda *_, **__: False), Rule.STAYS_DECIDED),
        ((ReadAccess, "locked", frozenset()), Rule.RIGHT_PATIENT),
        ((KeyAnswers, "_may_read", AsyncMock(return_value=False)), Rule.UNLOCKED),
    ],
    ids=["no lock", "no effect", "no key"],
)
def test_a_broken_lock_is_found(tmp_path, monkeypatch, fault, rule):
    runner = Runner(tmp_path, subject="keys")
    steps = read_steps("""
        hide_patients South East; receive South 1 A1; fetch_by_name North 1; wait_a_month;
        correct South 1; name_patient North A1""")
    assert runner.replay(1, steps).violation is None
    monkeypatch.setattr(*fault)
    assert runner.replay(1, steps).violation.rule is rule


@pytest.mark.release
@pytest.mark.slow
def test_an_exchange_that_opens_no_name_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runner = Runner(tmp_path, subject="hiding")
    steps = read_steps("""
        hide_patients North South; hide_patients East West; receive East 1 A1;
        fetch_by_name North 1""")
    assert runner.replay(1, steps).violation is None
    monkeypatch.setattr(name_exchange, "unlock", lambda *_: None)
    assert runner.replay(1, steps).violation.rule is Rule.READABLE


@pytest.mark.slow
def test_forwarding_follows_a_random_history(tmp_path: Path) -> None:
    history = Runner(tmp_path, subject="forwarding").random(1, 25)
    assert history.violation is None, str(history)


@pytest.mark.slow
def test_a_result_about_an_unreadable_study_does_not_fail_its_worker(tmp_path: Path) -> None:
    steps = read_steps("""
        limit_browsing South North; receive East 3 B2; require_consent East; erase East 3;
        switch_off North; erase East 3; add_report East 3; receive_too South 3; fill_cache East 3;
        back_up South; limit_browsing South North; limit_browsing South North; set_clock East -364;
        reconnect; require_consent South; correct East 3; erase_expired East; fill_cache South 3""")
    history = Runner(tmp_path, subject="forwarding").replay(6, steps)
    assert history.violation is None, str(history)


@pytest.mark.release
@pytest.mark.slow
def test_a_cache_that_drops_without_asking_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def all_confirmed(_: object, studies: list[object]) -> object:
        return [(study, ()) for study in studies]

    monkeypatch.setattr(LastCopies, "fetch_next", AsyncMock(return_value=None))  # no way back
    steps = read_steps("allow_only South North; switch_off North; receive South 1 A1")
    steps += read_steps("fetch East 1; delete South 1; fill_cache East 1")
    assert Runner(tmp_path).replay(1, steps).violation is None
    monkeypatch.setattr(FetchedCache, "_confirmed", all_confirmed)
    monkeypatch.setattr(FetchedCache, "_is_undamaged", AsyncMock(return_value=True))
    assert Runner(tmp_path).replay(1, steps).violation.rule is Rule.NOT_LOST


@pytest.mark.release
@pytest.mark.slow
def test_a_gate_without_rules_is_found_and_shrunk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(*_: object) -> set[str]:
        return set()

    monkeypatch.setattr(Gate, "withheld", nothing)
    runner = Runner(tmp_path)
    steps = "receive East 2 B1; receive South 1 A1; hold North 2; restrict South A1; fetch East 1"
    shrunk = runner.shrink(runner.replay(1, read_steps(steps)))
    assert shrunk.violation.rule is Rule.RESTRICTED_STAYS_IN
    assert str(shrunk).endswith("--seed 1 --replay 'receive South 1 A1; restrict South A1'")


@pytest.mark.release
@pytest.mark.slow
def test_the_rules_hold_with_the_images_in_s3(tmp_path, s3_store):
    history = Runner(tmp_path, s3=s3_store).random(2, 40)
    assert history.violation is None, str(history)


async def _adopt_only_restrictions(self, home, objections, adopt=OldHomeImport._adopt):
    return 0 if isinstance(objections, OptOuts) else await adopt(self, home, objections)


def _ends_with_its_signer(self, signed, is_open=CoveredStudies.is_open):
    is_lost = signed.note.act == "opt-out" and self._ownership.has_left(signed.note.by)
    return not is_lost and is_open(self, signed)


REVERTED = {
    "an opt-out survives joining again": (OldHomeImport, "_adopt", _adopt_only_restrictions),
    "an opt-out survives retiring": (CoveredStudies, "is_open", _ends_with_its_signer),
    "an opt-out survives a new issuer": (PatientStudies, "spellings", lambda _, each: [each]),
    "an opt-out binds a holder": (OptedOutStudies, "of_any_owner", lambda own: own.read().studies),
}


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize("rule", REVERTED)
def test_a_lost_opt_out_is_found(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, rule: str
) -> None:
    monkeypatch.setattr(*REVERTED[rule])
    history = runner.replay(FOUND[rule]["seed"], read_steps(FOUND[rule]["steps"]))
    assert history.violation.rule is Rule.OPT_OUT


@pytest.mark.release
@pytest.mark.slow
def test_an_earlier_copy_that_stays_open_is_found(
    runner: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(EarlierCopies, "kept_from", lambda *_: ())
    steps = read_steps("receive South 1 A1; fetch North 1; require_consent South")
    assert runner.replay(1, steps).violation.rule is Rule.CONSENT


def _without_blocks(self, lists=NodeContext.own_reader_lists):
    return lists(self)[0], ()


def _only_for_others(self, reader, limits=ReaderLists.limits):
    return None if reader == self._context.node else limits(self, reader)


SWITCHED_OFF = {
    "lists": (ReaderLists, "limits", lambda *_: None, Rule.UNREADABLE),
    "own users": (ReaderLists, "limits", _only_for_others, Rule.UNREADABLE),
    "answers": (Gate, "left_out", lambda gate, to, _: gate.withheld(to), Rule.UNREADABLE),
    "gate": (Gate, "check_reader", AsyncMock(return_value=None), Rule.UNREADABLE),
    "blocks": (NodeContext, "own_reader_lists", _without_blocks, Rule.UNREADABLE),
    "expiry": ("meshpacs.node.readers.grants.GRANT_S", 10**9, Rule.UNREADABLE),
    "grants": (Grants, "cover", lambda *_: False, Rule.READABLE),
    "stored grants": (Grants, "load", AsyncMock(), Rule.READABLE),
    "offers": (OfferCheck, "may_copy", AsyncMock(return_value=False), Rule.COPIED),
}


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize("part", SWITCHED_OFF)
def test_a_missing_part_of_the_rule_for_readers_is_found(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, part: str
) -> None:
    *replacement, rule = SWITCHED_OFF[part]
    monkeypatch.setattr(*replacement)
    found = FOUND["a practice reads a named patient for a month, unless it is blocked"]
    assert runner.replay(found["seed"], read_steps(found["steps"])).violation.rule is rule
