"""The view "Settings, Disk space": what fills the disk, and the deletion of old studies."""

from collections.abc import Mapping
from datetime import UTC, date, datetime

from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.core.config_file import toml_value
from meshpacs.node.disk_space.old_studies import AgeOrSize
from meshpacs.typed.days import read_age
from meshpacs.typed.numbers import read_gigabytes
from meshpacs.web.page.forms import invalid_form, read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import Effect, Views, done, get, post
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

    @post("/settings/disk/cancel", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def cancel(self, request: Request) -> Response:
        """Keep the studies that wait for their deletion."""
        count = await self._node.background_deletion.cancel()
        return done(request, "/settings/disk", "disk.cancelled", count=count)

    @post("/settings/disk/automatic", UserRole.ADMINISTRATOR)
    async def set_free_space(self, request: Request) -> Response:
        """Change `archive.delete_until_free_gb`."""
        fields = (await read_form(request)).merged(self._setting())
        free_gb = read_gigabytes(fields.get("always_free", "").strip() or "0")
        await self._node.change_settings({"archive.delete_until_free_gb": free_gb})
        return done(request, "/settings/disk", "disk.rule_on" if free_gb else "disk.rule_off")

    def _setting(self) -> dict[str, str]:
        free_gb = self._node.context.config.config.delete_until_free_gb
        return {"always_free": toml_value(free_gb) if free_gb else ""}

    async def _page(
        self, request: Request, fields: Mapping[str, str], **values: object
    ) -> Response:
        background = self._node.background_deletion
        values |= {
            "fields": {**fields, **self._setting()},
            "waiting": list(background.request_problems()),
            "shortages": await background.setting_problems(),
            "use": await self._node.disk_use(),
            "copies": await self._node.copies.overview(),
            "is_restored": self._node.context.home.heard_since_restore.exists(),
        }
        return settings_page(self._writer, request, "settings_disk.html", **values)


def _selection(fields: Mapping[str, str]) -> AgeOrSize:
    days, free = (fields.get(name, "").strip() for name in ("days", "free"))
    today = datetime.now(UTC).astimezone().date()
    return AgeOrSize(
        older_than_days=read_age(days, today) if days else None,
        free_gb=read_gigabytes(free) if free else None,
    )
