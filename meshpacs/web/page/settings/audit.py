"""The view "Audit log": filters, pages, an export as CSV, and the printout for a patient."""

from collections.abc import Iterator, Mapping
from datetime import UTC, date, datetime, time, timedelta
from itertools import islice

import trio
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.common.table_files import csv_text
from meshpacs.dataset.person_names import readable_names
from meshpacs.node.audit.browsing import COLUMNS, AuditFilter, csv_rows
from meshpacs.node.audit.kinds import KINDS, kind_of
from meshpacs.node.audit.messages import Event
from meshpacs.node.audit.views import AccessState, AccessView
from meshpacs.web.page.forms import day_in, read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.study_rows import issuer_name, study_row
from meshpacs.web.page.study_titles import own_study_titles
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    Views,
    caller_of,
    csv_delimiter,
    get,
    post,
    redirect,
    session_of,
    texts_of,
)
from meshpacs.web.users import UserRole

ROWS = 100
"""Entries on one page."""

ROWS_AT_ONCE = 2000
"""Entries of an export that are written together."""


class KeptFilter(Frozen):
    """A filter that is kept in the session, because a Patient ID must not appear in a URL."""

    fields: Mapping[str, str]
    wanted: AuditFilter


class AuditViews(Views):
    """Shows the audit log, as `meshpacs audit who` and `audit check` do."""

    @post("/settings/audit", UserRole.ADMINISTRATOR, Effect.READS)
    async def keep_filter(self, request: Request) -> Response:
        fields = {name: text.strip() for name, text in (await read_form(request)).items()}
        wanted = AuditFilter(
            patient_id=fields.get("patient", ""),
            study_uid=fields.get("study", ""),
            user=fields.get("user", ""),
            kind=fields.get("event", ""),
            since_us=_midnight(fields.get("since", ""), 0),
            before_us=_midnight(fields.get("until", ""), 1),
        )
        name = session_of(caller_of(request)).keep(KeptFilter(fields, wanted))
        return redirect(request, f"/settings/audit?filter={name}")

    @get("/settings/audit", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        kept = _filter_of(request)
        query = request.query_params
        file, _, line = query.get("before", "").rpartition("_")
        before = (file, int(line)) if line.isdecimal() and len(line) < 12 else None
        entries = await self._node.audit.newest(kept.wanted, before)
        page = await trio.to_thread.run_sync(lambda: list(islice(entries, ROWS + 1)))
        shown = [view for _, view in page[:ROWS]]
        studies = {access.study_uid for access in shown if access.study_uid}
        names = self._node.names()
        issuers = {
            issuer: issuer_name(self._node, PatientId("", issuer), None, names)
            for issuer in {access.issuer for access in shown}
        }
        return settings_page(
            self._writer,
            request,
            "settings_audit.html",
            fields=kept.fields,
            kept=query.get("filter", ""),
            entries=shown,
            studies=await own_study_titles(self._node, texts_of(request), studies),
            issuers=issuers,
            older="{}_{}".format(*page[ROWS - 1][0]) if len(page) > ROWS else "",
            is_first=before is None,
            kinds=KINDS,
            kind_of=kind_of,
            checked=await self._node.audit.check() if "check" in query else None,
        )

    @get("/patients/{study}/accesses", UserRole.ADMINISTRATOR)
    async def of_patient(self, request: Request) -> Response:
        """Show who, at any clinic, has read the studies of one person that this clinic owns."""
        node = self._node
        texts = texts_of(request)
        person = await node.patients.person_of(request.path_params["study"])
        studies = {}
        for match in (person.study, *(await node.patients.studies(person)).matches):
            row = study_row(node, match, {})
            if await node.context.executor.read(node.ownership.owns, row.uid):
                studies[row.uid] = f"{texts.day(row.day)} {row.description}".strip()
        if not studies:
            raise LocalFault("This clinic owns no study of this patient.", "Ask their owner.")
        found = await node.audit_requests.about_studies(studies)

        def dated(at_us: Micros) -> str:
            at = datetime.fromtimestamp(at_us / SECOND, UTC).astimezone()
            return texts.day_time(f"{at:%Y%m%d}", f"{at:%H%M}")

        entries: dict[object, AccessView] = {}
        for at, access in enumerate(found.accesses):
            if kind_of(access) == "named":  # each holder and each spelling records a grant
                day = datetime.fromtimestamp(access.at_us / SECOND, UTC).astimezone().date()
                user = "" if access.clinic else access.user
                entries.setdefault(
                    (access.study_uid, access.clinic or access.record_of, user, day), access
                )
            elif kind_of(access) != "asked":
                entries[at] = access
        partial = (c for c in found.clinics if c.truncated or c.state is not AccessState.ANSWERED)
        return self._writer.page(
            request,
            "patient_accesses.html",
            patient=person.patient,
            issuer=study_row(node, person.study, node.names()).issuer,
            name=" · ".join(readable_names(person.patient.patient_name)),
            studies=studies,
            entries=list(entries.values()),
            missing=[clinic.name for clinic in partial],
            kind_of=kind_of,
            dated=dated,
            now_us=node.context.clock.wall(),
            clinic_name=node.context.config.config.name,
        )

    @get("/settings/audit.csv", UserRole.ADMINISTRATOR)
    async def export(self, request: Request) -> Response:
        """Export all entries that pass the filter.

        The export is itself recorded in the audit log.
        """
        wanted = _filter_of(request).wanted
        entries = await self._node.audit.newest(wanted)
        self._node.audit.note(Event.ASKED, wanted.study_uid, detail="exported as CSV")
        delimiter = csv_delimiter(request)

        def pieces() -> Iterator[bytes]:
            yield csv_text([COLUMNS], delimiter).encode("utf-8-sig")
            while views := [view for _, view in islice(entries, ROWS_AT_ONCE)]:
                yield csv_text(csv_rows(views), delimiter).encode()

        headers = HEADERS | {"Content-Disposition": 'attachment; filename="audit-log.csv"'}
        return StreamingResponse(pieces(), 200, headers, "text/csv")


def _filter_of(request: Request) -> KeptFilter:
    """The filter that the address names.

    Raises:
        LocalFault: the session has forgotten it. All entries instead would mislead.
    """
    if not (name := request.query_params.get("filter", "")):
        return KeptFilter({}, AuditFilter())
    kept = session_of(caller_of(request)).kept(name)
    if not isinstance(kept, KeptFilter):
        raise LocalFault("This search has expired.")
    return kept


def _midnight(day: str, days_later: int) -> Micros:
    """The beginning of a day, plus `days_later`, by this host's clock; 0 if `day` is empty."""
    if not (day := day_in(day)):
        return 0
    midnight = datetime.combine(date.fromisoformat(day), time())
    try:
        return int((midnight + timedelta(days_later)).timestamp()) * SECOND or 1
    except (ValueError, OverflowError, OSError) as error:
        raise LocalFault("{text!r} is not a date.", "Choose one in the calendar.").format(
            text=day
        ) from error
