"""The view "Settings, Migration": starts and shows a migration, and releases its studies."""

from collections.abc import AsyncIterator, Mapping

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.typed_keys import plain_key
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import HEADERS, Views, get, post, redirect
from meshpacs.web.users import UserRole


class MigrationViews(Views):
    """Runs a migration, as `meshpacs migrate` does."""

    @get("/settings/migration", UserRole.ADMINISTRATOR)
    async def show(
        self,
        request: Request,
        error: MeshError | None = None,
        typed: Mapping[str, str] | None = None,
    ) -> Response:
        """Show the state, and the form with the current settings or with the typed values."""
        view = await self._node.migration.view()
        fields = typed or {
            "source": view.source,
            "user": view.user,
            "hours": "\n".join(view.hours),
            "speed": "\n".join(view.speed),
            "follow": "on" if view.follow else "",
            "release_new": "on" if view.release_new else "",
        }
        template = "settings_migration.html"
        return settings_page(self._writer, request, template, error, view=view, fields=fields)

    @get("/settings/migration/state", UserRole.ADMINISTRATOR)
    async def state(self, request: Request) -> Response:
        """The part of the view that shows the progress."""
        view = await self._node.migration.view()
        return self._writer.page(request, "migration_state.html", view=view)

    @post("/settings/migration", UserRole.ADMINISTRATOR)
    async def change(self, request: Request) -> Response:
        """Start, verify or stop the migration, or release its studies."""
        form = await read_form(request)
        migration = self._node.migration
        action = form.get("action")
        try:
            if action in ("start", "verify"):
                await self._start(form, verify=action == "verify")
            elif action == "stop":
                await migration.stop()
            elif action == "release":
                await migration.release([form["study"]] if "study" in form else None)
            else:
                raise LocalFault(
                    "The submitted form is incomplete or invalid.",
                    "Reload the page, and send it from there.",
                )
        except MeshError as error:
            return await self.show(request, error, form if "source" in form else None)
        return redirect(request, "/settings/migration")

    async def _start(self, form: Mapping[str, str], *, verify: bool) -> None:
        migration = self._node.migration
        user = form.get("user", "").strip()
        secret = form.get("secret", "")
        secret = secret if user else plain_key(secret)  # a token
        # The page never shows the password, so an empty field keeps it for the same source.
        keeps = not secret and user == migration.settings.user
        same_source = form.get("source", "").strip() == migration.settings.source
        await migration.start(
            form.get("source", ""),
            verify=verify,
            hours=(form.get("hours", ""),),
            speed=(form.get("speed", ""),),
            follow="follow" in form,
            release_new="release_new" in form,
            **({} if keeps and same_source else {"user": user, "secret": secret}),
        )

    @get("/settings/migration/report", UserRole.ADMINISTRATOR)
    async def report(self, _request: Request) -> Response:
        texts = await self._node.migration.report()

        async def pieces() -> AsyncIterator[bytes]:
            yield "".encode("utf-8-sig")
            async for text in texts:
                yield text.encode()

        headers = HEADERS | {"Content-Disposition": 'attachment; filename="migration.csv"'}
        return StreamingResponse(pieces(), 200, headers, "text/csv")
