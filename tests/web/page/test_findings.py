"""Commands and the page say the same about a view, the page also in German."""

from functools import partial

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.features.migration.views import Completeness, MigrationView, Phase
from meshpacs.features.migration.wording import migration_findings
from meshpacs.features.research.collections.views import OptOutView, OwnPartView, Receipt
from meshpacs.features.research.collections.wording import opt_out_findings, request_findings
from meshpacs.node.core.view_json import from_json, to_json
from meshpacs.node.corrections.views import PatientCorrectionView, UncorrectableView, VersionsView
from meshpacs.node.corrections.wording import correction_findings, version_findings
from meshpacs.node.erasure.views import EraseView, ErasureView, TracesView
from meshpacs.node.erasure.wording import erasure_findings, plan_findings
from meshpacs.node.membership.views import DepartureView
from meshpacs.node.membership.wording import departure_findings
from meshpacs.node.restrictions.views import MovedStudy, RestrictionView
from meshpacs.node.restrictions.wording import restriction_doubts, restriction_findings
from meshpacs.node.study_state.views import ReceiptState, ReceiptView
from meshpacs.web.page.advice import advice_html

NODE, SOME = bytes(range(32)), ("<i>Ost",)
RECEIPTS = tuple(ReceiptView(NODE, *SOME, state) for state in ReceiptState)
RESTRICTION = RestrictionView(
    "7", "", "eva", 1, True, ("A", "B"), 0, hidden=SOME, unheard=SOME, former_owners=SOME,
    moved=(MovedStudy("1.1", "<i>8"), MovedStudy("1.2", "")),
)  # fmt: skip
PLAN = EraseView(
    "1.1", True, False, 2, 9, 1, {NODE: 2}, (NODE,), (NODE,), owners=SOME, former_owners=SOME,
    traces=TracesView(1, 2, SOME, SOME), names={NODE: SOME[0]},
)  # fmt: skip
ERASURE = ErasureView("ab", "1.1", NODE, "Nord", "test", 1, 2, "applies", RECEIPTS, kept_by="Nord")
OPT_OUT = OptOutView(
    patient=PatientId("7", ""),
    by="eva",
    at_us=1,
    names=(),
    studies=1,
    other_owners=SOME,
    receipts=(Receipt("lungs", "Lab", 2, 1),),
)
MIGRATION = MigrationView(
    phase=Phase.COPYING, unreleased=0, completeness=Completeness.CUT_OFF, fits=False
)


@pytest.mark.parametrize(
    ("findings", "view", "count"),
    [
        (restriction_doubts, replace(RESTRICTION, unheard=()), 2),
        (restriction_findings, RESTRICTION, 5),
        (plan_findings, PLAN, 9),
        (partial(erasure_findings, day="1.2."), ERASURE, 7),
        (departure_findings, DepartureView(NODE, *SOME, True, True, False, ("1.1",), 1, 2), 4),
        (
            correction_findings,
            PatientCorrectionView((), (UncorrectableView("1", SOME),), 2, False),
            3,
        ),
        (version_findings, VersionsView("1.1", 0, 2, True, False, (), 1, ""), 3),
        (lambda view: dict(opt_out_findings(view)), OPT_OUT, 3),
        (
            request_findings,
            OwnPartView(
                decision="",
                reason="",
                work="",
                done=0,
                total=0,
                review="",
                release=1,
                studies=1,
                withdrawn=1,
                left_out=0,
                unconfirmed=SOME,
                new_patients=1,
                new_studies=1,
                rare_words=SOME,
                is_partial=True,
            ),
            3,
        ),
        (migration_findings, MIGRATION, 3),
    ],
)
def test_a_command_gets_the_pages_view_and_each_finding_is_translated(findings, view, count):
    assert from_json(type(view), to_json(view) | {"of_a_later_release": 1}) == view
    shown = [advice_html("de", each) for each in findings(view)]
    assert len(set(shown)) == count
    assert [each for each in shown if "{" in each or "<i>" in each or 'lang="en"' in each] == []
