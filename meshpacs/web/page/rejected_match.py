"""The answer to "Different patient", for all views that have this button."""

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.node.patients.views import StudyPatient
from meshpacs.web.page.view_base import PageWriter, done


async def after_rejection(
    writer: PageWriter, request: Request, patients: tuple[StudyPatient, StudyPatient], back: str
) -> Response:
    """Lead `back`, but first name any workstations that have got the rejected prior."""
    if workstations := await writer.node.audit.recipients_of_match(*patients):
        return writer.page(request, "match_rejected.html", workstations=workstations, back=back)
    return done(request, back, "timeline.kept_apart")
