"""The views that invite and remove clinics, as `meshpacs invite`, `retire` and `revoke` do."""

from contextlib import suppress

import segno
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.common.members import Role
from meshpacs.node.core.own_addresses import only_loopback, only_private
from meshpacs.web.page.forms import choice, read_form
from meshpacs.web.page.view_base import Effect, Views, done, get, post
from meshpacs.web.users import UserRole

EXPIRY_S = {"day": 24 * 3600, "three_days": 3 * 24 * 3600, "week": 7 * 24 * 3600}
"""The choices for how long an invite is valid, by the key of their text."""


class MemberViews(Views):
    """Changes the mesh's members, which only a founder's node can do."""

    @post("/mesh/invite", UserRole.ADMINISTRATOR, Effect.ADDS)
    async def invite(self, request: Request) -> Response:
        """Make an invite, and show it as text and as a QR code.

        The page also says if its addresses work only on this host, or only in a private network.
        """
        form = await read_form(request)
        membership = self._node.membership
        role = choice(Role, form.get("role", ""))
        expires_s = choice(EXPIRY_S.__getitem__, form.get("expires", ""))
        local = only_loopback(membership.advertised)
        invite = membership.invite(role, expires_s, local=local)
        await membership.audit_invite(invite)
        picture = segno.make(invite.text, error="m", micro=False)
        return self._writer.secret_page(
            request,
            "invite.html",
            invite=invite,
            reach="local" if local else "private" if only_private(invite.addresses) else "",
            picture=picture.svg_data_uri(scale=4, border=4, light="white"),
        )

    @get("/mesh/revoke", UserRole.ADMINISTRATOR)
    async def ask(self, request: Request) -> Response:
        """Ask for confirmation to remove a member, and show what the mesh would lose with it."""
        member = self._member(request.query_params.get("node", ""))
        view = await self._node.departures.retire(member, confirmed=False)
        is_member = view.node in self._node.context.roster.members()  # else it is suspended
        return self._writer.page(request, "revoke.html", view=view, can_retire=is_member)

    @post("/mesh/revoke", UserRole.ADMINISTRATOR)
    async def revoke(self, request: Request) -> Response:
        """Revoke a member, or retire it first, so that its studies are copied."""
        form = await read_form(request)
        member = self._member(form.get("node") or request.query_params.get("node", ""))
        departures = self._node.departures
        if "retire" in form:
            known = self._node.context.roster.members().get(
                self._node.membership.find_member(member)
            )
            form.check(known is not None and not known.retired)
            view = await departures.retire(member, confirmed=True)
            return done(request, f"/mesh/revoke?node={member}", "members.retiring", name=view.name)
        # Only the promise that nothing is lost is checked, so nothing delays another revocation.
        if "loses_nothing" in form:
            view = await departures.retire(member, confirmed=False)
            form.check(view.complete and not view.only_there)
        revoked = await self._node.membership.revoke(member)
        return self._writer.page(request, "revoked.html", member=revoked)

    def _member(self, node: str) -> str:
        """Check that `node` is the full id of a member.

        A name or an abbreviation is refused.
        """
        with suppress(LocalFault):
            if self._node.membership.find_member(node).hex() == node:
                return node
        raise LocalFault(
            "This clinic is not one of the other members of the mesh.",
            "Choose one in the Mesh view.",
        )
