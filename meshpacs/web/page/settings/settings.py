"""The view "Settings": users of the page, and API clients of DICOMweb."""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.web.page.forms import choice, read_form
from meshpacs.web.page.view_base import PageWriter, Views, caller_of, get, post, redirect
from meshpacs.web.tokens import TokenRole, add_token, read_tokens, remove_token
from meshpacs.web.users import UserRole, add_user, change_user, read_users, remove_user


class SettingViews(Views):
    """Shows and changes users and tokens, as `meshpacs user` and `meshpacs token` do."""

    @property
    def _users(self) -> Path:
        return self._writer.callers.users.file

    @property
    def _tokens(self) -> Path:
        return self._node.context.home.tokens_file

    @get("/settings", UserRole.ADMINISTRATOR)
    async def show(self, request: Request, token: str = "") -> Response:
        return settings_page(
            self._writer,
            request,
            "settings.html",
            users=await trio.to_thread.run_sync(read_users, self._users),
            tokens=await trio.to_thread.run_sync(read_tokens, self._tokens),
            new_token=token,
            is_own_open="signer" in request.query_params,
            factor_state=self._writer.callers.factor_state,
        )

    @post("/settings/users", UserRole.ADMINISTRATOR)
    async def add_user(self, request: Request) -> Response:
        """Add a user with a first password."""
        form = await read_form(request)
        name = form.get("name", "").strip()
        role = choice(UserRole, form.get("role", ""))
        await trio.to_thread.run_sync(add_user, self._users, name, role, form.get("password", ""))
        return redirect(request, "/settings")

    @post("/settings/users/change", UserRole.ADMINISTRATOR)
    async def change_user(self, request: Request) -> Response:
        """Give a user another role or second factor, or a new password if one is typed."""
        form = await read_form(request)
        name = form.get("name", "")
        role = choice(UserRole, form.get("role", ""))
        if name == caller_of(request).name and role is not UserRole.ADMINISTRATOR:
            raise LocalFault(
                "You would lose the right to manage users.", "Let another administrator do it."
            )
        password = form.get("password") or None
        # Only a changed box counts: the user may have set up an app since the form was shown.
        demand = "second_factor" in form
        second_factor = None if demand == ("had_factor" in form) else demand
        change = partial(
            change_user,
            self._users,
            name,
            role=role,
            password=password,
            second_factor=second_factor,
            signs_as=form.get("signs_as"),
            reset_factor="reset_factor" in form,
        )
        await trio.to_thread.run_sync(change)
        return redirect(request, "/settings")

    @post("/settings/users/remove", UserRole.ADMINISTRATOR)
    async def remove_user(self, request: Request) -> Response:
        name = (await read_form(request)).get("name", "")
        if name == caller_of(request).name:
            raise LocalFault("You cannot remove yourself.", "Let another administrator do it.")
        await trio.to_thread.run_sync(remove_user, self._users, name)
        return redirect(request, "/settings")

    @post("/settings/tokens", UserRole.ADMINISTRATOR)
    async def add_token(self, request: Request) -> Response:
        """Make a token for an API client, and show it. It is never shown again."""
        form = await read_form(request)
        role = TokenRole.STAFF if form.get("role") == TokenRole.STAFF else TokenRole.VIEWER
        name = form.get("name", "").strip()
        days = choice(int, form["days"]) if form.get("days") else None
        token = await trio.to_thread.run_sync(add_token, self._tokens, name, role, days)
        return await self.show(request, token)

    @post("/settings/tokens/remove", UserRole.ADMINISTRATOR)
    async def remove_token(self, request: Request) -> Response:
        name = (await read_form(request)).get("name", "")
        await trio.to_thread.run_sync(remove_token, self._tokens, name)
        return redirect(request, "/settings")


def settings_page(
    writer: PageWriter,
    request: Request,
    template: str,
    error: MeshError | None = None,
    done: str = "",
    **values: object,
) -> Response:
    """Write a view that extends `settings_base.html`, which offers a restart if one is needed."""
    config = writer.node.context.config
    overridden: tuple[str, ...] = ()
    with suppress(LocalFault):  # `health` reports a file with an error
        overridden = config.overridden
    values |= {"config": config.view, "overridden": overridden, "error": error}
    done = done or request.query_params.get("done", "")
    return writer.page(request, template, status=400 if error else 200, done=done, **values)
