"""The routes of the web page, at `/`."""

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.features.whole_node import WholeNode
from meshpacs.web.callers import Callers
from meshpacs.web.page.help.help import HelpViews
from meshpacs.web.page.mesh.members import MemberViews
from meshpacs.web.page.mesh.mesh import MeshViews
from meshpacs.web.page.patients.patient_correction import PatientCorrectionViews
from meshpacs.web.page.patients.patients import PatientViews
from meshpacs.web.page.patients.privacy import PrivacyViews
from meshpacs.web.page.questions import QuestionViews
from meshpacs.web.page.research.cases import CaseViews
from meshpacs.web.page.research.collections import CollectionViews
from meshpacs.web.page.research.publish import PublishViews
from meshpacs.web.page.research.requests import RequestViews
from meshpacs.web.page.research.review import ReviewViews
from meshpacs.web.page.results import Results
from meshpacs.web.page.settings.audit import AuditViews
from meshpacs.web.page.settings.disk import DiskViews
from meshpacs.web.page.settings.migration import MigrationViews
from meshpacs.web.page.settings.modalities import ModalityViews
from meshpacs.web.page.settings.settings import SettingViews
from meshpacs.web.page.settings.settings_forms import SettingsForms
from meshpacs.web.page.sign_in import SignIn
from meshpacs.web.page.studies.attach import AttachViews
from meshpacs.web.page.studies.export import ExportViews
from meshpacs.web.page.studies.studies import Studies
from meshpacs.web.page.studies.transfers import Transfers
from meshpacs.web.page.studies.upload import Upload
from meshpacs.web.page.todo.conflicts import ConflictViews
from meshpacs.web.page.todo.todo import ToDoViews
from meshpacs.web.page.view_base import STATIC, KeptFiles, PageWriter
from meshpacs.web.page.view_handler import routes_of
from meshpacs.web.page.viewer.full_viewer import FullViewer
from meshpacs.web.page.viewer.image_display import ImageDisplay
from meshpacs.web.page.viewer.images import Images
from meshpacs.web.page.viewer.reports import ReportViews
from meshpacs.web.page.viewer.timeline import TimelineViews
from meshpacs.web.page.viewer.viewer_tools import ViewerTools
from meshpacs.web.page.worklist.practice import PracticeViews
from meshpacs.web.page.worklist.scheduled import ScheduledViews
from meshpacs.web.viewer_package import ViewerFiles


def page_app(node: WholeNode, callers: Callers, viewer_files: ViewerFiles | None = None) -> ASGIApp:
    """Return the page as an ASGI application that checks each caller."""
    writer = PageWriter(node, callers, viewer_files)
    parts = (
        SignIn, Studies, Images, Transfers, Upload, PatientViews, MeshViews,
        ModalityViews, ConflictViews, SettingViews, PatientCorrectionViews,
        SettingsForms, PrivacyViews, AuditViews, MemberViews, QuestionViews,
        ViewerTools, ExportViews, AttachViews, ReviewViews, ReportViews,
        TimelineViews, ScheduledViews, PracticeViews, RequestViews,
        CollectionViews, CaseViews, PublishViews, MigrationViews, FullViewer, ImageDisplay,
        DiskViews, ToDoViews, HelpViews, Results,
    )  # fmt: skip

    async def no_such_page(request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        fault = LocalFault("There is no such page.", "Choose one above.")
        return writer.page(request, "error.html", status=error.status_code, error=fault)

    return Starlette(
        routes=[
            *(route for part in parts for route in routes_of(part(writer), writer)),
            Mount("/static/{digest}", KeptFiles(directory=STATIC)),
            Route("/{name:path}", FullViewer(writer).file),
        ],
        exception_handlers={HTTPException: no_such_page},
    )
