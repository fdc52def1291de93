"""The report of a migration as CSV: a summary, failures, remarks, and the last verification.

It names studies and instances by their UIDs, and no patients.
"""

from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime

from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.table_files import csv_text
from meshpacs.features.migration.store import AT_ONCE, MigrationStore, State
from meshpacs.features.migration.views import Completeness, MigrationView

COLUMNS = "section", "result", "count", "study_uid", "study_date", "sop_instance_uid", "detail"

COMPLETENESS = {
    Completeness.UNKNOWN: "not finished",
    Completeness.PROVEN: "complete",
    Completeness.UNPROVEN: "not proven complete: compare the number with the source's own",
    Completeness.CUT_OFF: "probably incomplete: the source has cut an answer off",
}


async def report_text(
    store: MigrationStore, view: MigrationView, undecided: list[str], clinic: str, now_us: Micros
) -> AsyncIterator[str]:
    """The report in pieces."""
    yield csv_text([COLUMNS, *_summary(view, clinic, now_us)], ",")
    after = ""
    number = 0
    while studies := await store.studies_after(after):
        after = studies[-1][0]
        rows = (
            ("migration", state, str(instances), uid, day, "", reason)
            for uid, day, state, instances, reason in studies
            if state != State.COPIED or not view.verification
        )
        yield csv_text(rows, ",")
    yield csv_text((("remark", "patient_undecided", "", uid, "", "", "") for uid in undecided), ",")
    for remark in view.remarks:
        after = ""
        while remarked := await store.remarked(remark, AT_ONCE, after):
            after = remarked[-1].study_uid
            rows = (
                ("remark", remark, "", row.study_uid, row.date, "", row.reason) for row in remarked
            )
            yield csv_text(rows, ",")
    while view.verification and (findings := await store.findings_after(number)):
        number = findings[-1][0]
        rows = (
            ("verification", finding, str(instances), uid, day, sop_uid, detail)
            for _, uid, day, finding, instances, sop_uid, detail in findings
        )
        yield csv_text(rows, ",")


def _time(unix_us: Micros) -> str:
    return datetime.fromtimestamp(unix_us // SECOND, UTC).astimezone().isoformat()


def _summary(view: MigrationView, clinic: str, now_us: Micros) -> Iterator[tuple[str, ...]]:
    def row(name: str, count: int | str = "", detail: str = "") -> tuple[str, ...]:
        return "summary", name, str(count), "", "", "", detail

    yield row("clinic", detail=clinic)
    yield row("source", detail=view.source)
    yield row("written", detail=_time(now_us))
    yield row("studies_listed", view.listed, COMPLETENESS[view.completeness])
    for state in State:
        yield row(f"studies_{state}", getattr(view, state))
    for remark, count in {**view.remarks, "patient_undecided": view.undecided}.items():
        yield row(f"studies_{remark}", count)
    if (verified := view.verification) is None:
        yield row("verification", detail="none")
        return
    verdict = "all listed studies agree" if verified.agrees else "there are differences"
    yield row("verification", verified.studies, verdict if verified.ended_us else "not finished")
    yield row("verification_began", detail=_time(verified.began_us))
    if verified.ended_us:
        yield row("verification_ended", detail=_time(verified.ended_us))
    for finding, count in verified.findings.items():
        yield row(finding, count)
