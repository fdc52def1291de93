"""The view "Settings": users of the page, and API clients of DICOMweb."""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.web.page.forms import Form, choice, read_form
from meshpacs.web.page.sign_in import check_repeated
from meshpacs.web.page.view_base import (
    Effect,
    PageWriter,
    Views,
    caller_of,
    done,
    get,
    post,
    redirect,
)
from meshpacs.web.tokens import TokenRole, add_token, read_tokens, remove_token
from meshpacs.web.users import UserRole, add_user, change_user, known_user, read_users, remove_user


class SettingViews(Views):
    """Shows and changes users and tokens, as `meshpacs user` and `meshpacs token` do."""

    @property
    def _users(self) -> Path:
        return self._writer.callers.users.file

    @property
    def _tokens(self) -> Path:
        return self._node.context.home.tokens_file

    @get("/settings", UserRole.ADMINISTRATOR)
    async def show(self, request: Request) -> Response:
        return settings_page(
            self._writer,
            request,
            "settings.html",
            users=await trio.to_thread.run_sync(read_users, self._users),
            tokens=await trio.to_thread.run_sync(read_tokens, self._tokens),
            is_own_open="signer" in request.query_params,
            factor_state=self._writer.callers.factor_state,
        )

    @post("/settings/users", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def add_user(self, request: Request) -> Response:
        """Add a user with a first password."""
        form = await read_form(request)
        name = form.get("name", "").strip()
        role = choice(UserRole, form.get("role", ""))
        await trio.to_thread.run_sync(add_user, self._users, name, role, _password_in(form))
        return done(request, "/settings", "settings.user_added", name=name)

    @post("/settings/users/change", UserRole.ADMINISTRATOR)
    async def change_user(self, request: Request) -> Response:
        """Give a user another role or second factor, or a new password if one is typed."""
        form = await read_form(request)
        user = await trio.to_thread.run_sync(known_user, self._users, form.get("name", ""))
        box = {"second_factor": "on"} if user.second_factor else {}
        fields = form.merged({"role": user.role, "signs_as": user.signs_as, **box})
        role = choice(UserRole, fields.get("role", ""))
        if user.name == caller_of(request).name and role is not UserRole.ADMINISTRATOR:
            raise LocalFault(
                "You would lose the right to manage users.", "Let another administrator do it."
            )
        password = _password_in(form) or None
        demand = "second_factor" in fields
        change = partial(
            change_user,
            self._users,
            user.name,
            role=role,
            password=password,
            second_factor=None if demand == user.second_factor else demand,
            signs_as=fields.get("signs_as"),
            reset_factor="reset_factor" in form,
            factor_of_all=self._node.context.config.config.web_second_factor,
        )
        await trio.to_thread.run_sync(change)
        result = "settings.password_set" if password else "settings.user_changed"
        confirmed = done(request, "/settings", result, name=user.name)
        return sign_in_again(self._writer, request) or confirmed

    @post("/settings/users/remove", UserRole.ADMINISTRATOR)
    async def remove_user(self, request: Request) -> Response:
        form = await read_form(request)
        user = await trio.to_thread.run_sync(known_user, self._users, form.get("name", ""))
        if user.name == caller_of(request).name:
            raise LocalFault("You cannot remove yourself.", "Let another administrator do it.")
        form.check(user.credential)
        await trio.to_thread.run_sync(remove_user, self._users, user.name)
        return done(request, "/settings", "settings.removed", name=user.name)

    @post("/settings/tokens", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def add_token(self, request: Request) -> Response:
        """Make a token for an API client, and show it. It is never shown again."""
        form = await read_form(request)
        role = TokenRole.STAFF if form.get("role") == TokenRole.STAFF else TokenRole.VIEWER
        name = form.get("name", "").strip()
        days = choice(int, form["days"]) if form.get("days") else None
        token = await trio.to_thread.run_sync(add_token, self._tokens, name, role, days)
        return self._writer.secret_page(request, "token.html", name=name, token=token)

    @post("/settings/tokens/remove", UserRole.ADMINISTRATOR)
    async def remove_token(self, request: Request) -> Response:
        form = await read_form(request)
        name = form.get("name", "")
        tokens = await trio.to_thread.run_sync(read_tokens, self._tokens)
        form.check(next((token.credential for token in tokens if token.name == name), None))
        await trio.to_thread.run_sync(remove_token, self._tokens, name)
        return done(request, "/settings", "settings.removed", name=name)


def _password_in(form: Form) -> str:
    password = form.get("password", "")
    check_repeated(password, form.get("repeated", password))
    return password


def sign_in_again(writer: PageWriter, request: Request) -> Response | None:
    """Lead to the sign-in, which says why, if a saved change has ended the user's own session."""
    if writer.callers.find(request.scope) is None:
        return redirect(request, "/sign-in?next=/settings&saved=1")
    return None


def settings_page(
    writer: PageWriter, request: Request, template: str, **values: object
) -> Response:
    """Write a view that extends `settings_base.html`, which offers a restart if one is needed."""
    config = writer.node.context.config
    overridden: tuple[str, ...] = ()
    with suppress(LocalFault):  # `health` reports a file with an error
        overridden = config.overridden
    values |= {"config": config.view, "overridden": overridden}
    return writer.page(request, template, status=200, **values)
