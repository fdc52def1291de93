"""The view "Settings, Migration": starts and shows a migration, and releases its studies."""

from collections.abc import AsyncIterator, Mapping

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from meshpacs.common.typed_keys import plain_key
from meshpacs.features.migration.views import MigrationView
from meshpacs.web.page.forms import read_form
from meshpacs.web.page.settings.settings import settings_page
from meshpacs.web.page.view_base import HEADERS, Views, done, get, post
from meshpacs.web.users import UserRole


class MigrationViews(Views):
    """Runs a migration, as `meshpacs migrate` does."""

    @get("/settings/migration", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        """Show the state, and the form with the current settings."""
        view = await self._node.migration.view()
        template = "settings_migration.html"
        return settings_page(self._writer, request, template, view=view, fields=_fields(view))

    @get("/settings/migration/state", UserRole.ADMINISTRATOR)
    async def state(self, request: Request) -> Response:
        """The part of the view that shows the progress."""
        view = await self._node.migration.view()
        return self._writer.page(request, "migration_state.html", view=view)

    @post("/settings/migration", UserRole.ADMINISTRATOR)
    async def start(self, request: Request) -> Response:
        """Start to copy or to verify."""
        form = await read_form(request)
        verify = form.get("action") == "verify"
        await self._start(form.merged(_fields(await self._node.migration.view())), verify=verify)
        result = "migration.verify_started" if verify else "migration.copy_started"
        return done(request, "/settings/migration", result)

    @post("/settings/migration/stop", UserRole.ADMINISTRATOR)
    async def stop(self, request: Request) -> Response:
        form = await read_form(request)
        view = await self._node.migration.view()
        form.check((view.source, view.phase == "stopped"))
        await self._node.migration.stop()
        return done(request, "/settings/migration", "migration.has_stopped")

    @post("/settings/migration/release", UserRole.ADMINISTRATOR)
    async def release(self, request: Request) -> Response:
        """Release one study whose patient was in doubt, or all others."""
        form = await read_form(request)
        view = await self._node.migration.view()
        doubts = {study.study_uid: study.reason for study in view.undecided_studies}
        others = view.source, view.unreleased > view.undecided  # their number grows by itself
        form.check(doubts.get(form["study"]) if "study" in form else others)
        count = await self._node.migration.release([form["study"]] if "study" in form else None)
        return done(request, "/settings/migration", "migration.released", n=count)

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


def _fields(view: MigrationView) -> dict[str, str]:
    """The form's field texts. The password is never shown."""
    boxes = {"follow": view.follow, "release_new": view.release_new}
    return {
        "source": view.source,
        "user": view.user,
        "hours": "\n".join(view.hours),
        "speed": "\n".join(view.speed),
        **{name: "on" for name, is_ticked in boxes.items() if is_ticked},
    }
