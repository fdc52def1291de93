"""The view "Settings, Disk space": what fills the disk, and the deletion of old studies."""

from collections.abc import Mapping
from datetime import date

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.disk_space.old_studies import AgeOrSize
from meshpacs.typed.numbers import read_number
from meshpacs.web.page.forms import invalid_form, read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import Views, get, post
from meshpacs.web.users import UserRole


class DiskViews(Views):
    """Makes room, as `meshpacs delete --older-than` does."""

    @get("/settings/disk", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """Show the disk's use, and the preview if the address has a selection."""
        fields = request.query_params
        try:
            view = await self._node.old_studies.preview(_selection(fields)) if fields else None
        except LocalFault as error:
            return await self._page(request, view=None, fields=fields, error=error)
        return await self._page(request, view=view, fields=fields, error=None)

    @post("/settings/disk", UserRole.ADMINISTRATOR)
    async def delete(self, request: Request) -> Response:
        """Delete no more studies, and no newer ones, than the preview has shown."""
        form = await read_form(request)
        try:
            most, newest = int(form["most"]), date.fromisoformat(form["newest"])
        except (KeyError, ValueError) as error:
            raise invalid_form() from error
        selection = replace(_selection(form), most=most, newest=newest)
        form.check((await self._node.old_studies.preview(selection)).oldest)
        view = await self._node.old_studies.delete(selection)
        return await self._page(request, view=view, fields=form, error=None)

    async def _page(self, request: Request, **values: object) -> Response:
        values |= {
            "use": await self._node.disk_use(),
            "copies": await self._node.copies.overview(),
            "is_restored": self._node.context.home.heard_since_restore.exists(),
        }
        return settings_page(self._writer, request, "settings_disk.html", **values)


def _selection(fields: Mapping[str, str]) -> AgeOrSize:
    days, free = (fields.get(name, "").strip() for name in ("days", "free"))
    try:
        return AgeOrSize(
            older_than_days=int(days) if days else None,
            free_gb=read_number(free) if free else None,
        )
    except ValueError as error:
        raise LocalFault(
            "It is not clear which studies are to be deleted.",
            "Give an age in days, or the space in GB that is to be free.",
        ) from error
