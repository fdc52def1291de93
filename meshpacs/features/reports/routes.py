"""The admin API's routes for reports. Signing needs a user, so `web/` has that route."""

from meshpacs.features.reports.reports import Reports
from meshpacs.node.core.routes import Routes

ROUTES = Routes()


@ROUTES.add("POST /v1/reports")
async def _reports(reports: Reports, *, study_uid: str) -> object:
    """`unheard` names the clinics that have not answered, and may have later reports.
    `has_late_images` and `has_replaced_images` say that images have arrived, or that key images
    were replaced, after the reports. They go by the images in this archive. `warnings` has, by
    each report's UID, the sentences to show with it.
    """
    whole = await reports.whole(study_uid)
    return {
        "reports": whole.reports,
        "warnings": {report.uid: whole.warnings(report) for report in whole.reports},
        "unheard": whole.unheard,
        "has_late_images": whole.has_late_images,
        "has_replaced_images": bool(whole.with_replaced_images),
    }


@ROUTES.add("GET /v1/reports/open")
async def _open_reports(reports: Reports) -> object:
    """Drafts, and signed reports that the study's owner has not stored."""
    waiting = list(map(reports.submissions.view, await reports.store.signed()))
    return {"drafts": await reports.store.drafts(), "undelivered": waiting}


@ROUTES.add("POST /v1/reports/discard")
async def _discard(reports: Reports, *, study_uid: str, text_id: str) -> object:
    """`text_id` is the `id` of a draft, or the `uid` of a refused report."""
    await reports.discard(study_uid, text_id)
    return {"discarded": text_id}
