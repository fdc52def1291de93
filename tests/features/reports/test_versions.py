"""Which stored reports a received version replaces or withdraws."""

from datetime import datetime

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.structs import replace
from meshpacs.features.reports.versions import Lineage, examination_uid, place, precedes
from meshpacs.features.reports.views import ReportSource, ReportStatus, ReportView

MIDNIGHT_US = int(datetime.fromisoformat("2027-01-31").timestamp()) * SECOND
KNEE, HIP = examination_uid("a", "P1", "K"), examination_uid("b", "P2", "H")


def report(uid, status, second, document="D", **more):
    at_us = MIDNIGHT_US + second * SECOND
    return ReportView(
        uid=uid,
        study_uid="1.1",
        text=uid,
        signer="",
        clinic="",
        signed_us=at_us,
        sent_us=at_us,
        status=ReportStatus(status),
        source=ReportSource.RECEIVED,
        document_uid=document,
        **more,
    )


def new(status="final", second=9, document="D", **more):
    return report("new", status, second, document, **more)


def placed(version, stored, **lineage):
    return place(version, stored, Lineage(**lineage), MIDNIGHT_US)


DRAFT, FINAL = report("draft", "preliminary", 2), report("final", "final", 3)
ADDED, MORE = (report(each, "final", 4, is_addendum=True) for each in ("added", "more"))
UNNUMBERED, NOTICE = report("old", "final", 3, ""), report("notice", "withdrawn", 5)
OF_KNEE, REVISION = replace(FINAL, document_uid=KNEE), {"is_revision": True}


@pytest.mark.parametrize(
    ("version", "stored", "lineage", "status", "replaces"),
    [
        (new(), [], {}, "final", ""),
        (new(), [DRAFT], {}, "final", "draft"),
        (new(), [DRAFT], {"beside": ["draft"]}, "final", ""),
        (new(), [FINAL, ADDED], {}, "final", "final"),
        (new(), [ADDED], {"has_number": True}, "final", "added"),
        (new("preliminary", 1, is_addendum=True), [ADDED], {}, "outdated", ""),
        (new(), [UNNUMBERED], {}, "final", "old"),
        (new(), [replace(FINAL, source=ReportSource.SIGNED)], {}, "final", ""),
        (new(), [replace(FINAL, signed_us=2 * MIDNIGHT_US)], {}, "final", "final"),
        (new(), [], {"is_outdated": True}, "outdated", ""),
        (new(is_pdf=True), [FINAL], {}, "final", ""),
        (new("preliminary"), [FINAL], {}, "preliminary", ""),
        (new("preliminary", 1), [FINAL], {}, "outdated", ""),
        (new("corrected", 3), [FINAL], {}, "corrected", "final"),
        (new(document="E"), [FINAL], {}, "final", ""),
        (new(document="E"), [FINAL], {"parent": "D"}, "final", "final"),
        (new(document="E"), [FINAL], REVISION, "final", "final"),
        (new(document=HIP), [OF_KNEE], REVISION, "final", ""),
        (new("withdrawn", document=HIP), [OF_KNEE], REVISION, "withdrawn", "final"),
        (new("withdrawn"), [DRAFT, FINAL, ADDED], {}, "withdrawn", "draft final added"),
        (new("withdrawn", 2), [DRAFT, FINAL], {}, "withdrawn", "draft"),
        (new("withdrawn", is_addendum=True), [FINAL, ADDED], {}, "withdrawn", "added"),
        (new("withdrawn"), [FINAL, ADDED, MORE], {"quoted": "more"}, "withdrawn", "more"),
    ],
)
def test_statuses_and_times_say_what_is_replaced(version, stored, lineage, status, replaces):
    found = placed(version, stored, **lineage)
    assert (found.report.status, " ".join(found.replaces)) == (status, replaces)


@pytest.mark.parametrize("document", ["D", "E"])
def test_an_addendum_adds_to_the_findings(document):
    found = placed(new(document=document, is_addendum=True), [FINAL, ADDED])
    assert (found.report.predecessor, found.replaces) == ("final", ())


def test_a_withdrawal_ends_only_the_versions_before_it():
    assert placed(NOTICE, []) is None
    assert placed(FINAL, [NOTICE]) is None
    assert placed(new(), [NOTICE]).report.uid != "new"


@pytest.mark.parametrize(
    ("notice", "stored"),
    [
        (new("withdrawn", document="E"), [FINAL]),
        (new("withdrawn", is_addendum=True), [FINAL, ADDED, MORE]),
        (new("withdrawn"), [UNNUMBERED, report("later", "final", 4, "")]),
    ],
)
def test_an_unclear_withdrawal_is_left_to_staff(notice, stored):
    with pytest.raises(LocalFault, match="dismiss"):
        placed(notice, stored, has_number=True)


@pytest.mark.parametrize(
    ("withdrawn", "is_before"), [(0, True), (60, False), (120, True), (121, False)]
)
def test_a_time_without_seconds_stands_for_its_minute_or_day(withdrawn, is_before):
    version = new(second=130)
    assert precedes(version, MIDNIGHT_US + withdrawn * SECOND, version.sent_us + 1) is is_before
