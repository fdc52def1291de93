"""Routes of the admin API for invites, founders and members."""

from meshpacs.common.members import Role
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Routes
from meshpacs.node.membership.founders import Founders
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.retirement import Retirement
from meshpacs.node.membership.roster_update import update_running_node

ROUTES = Routes()
ROUTES.call("GET /v1/founders", "founders", Founders.all, "founders")
ROUTES.call("POST /v1/founders/restore", "founders", Founders.restore)
ROUTES.call("POST /v1/founders/request", "founders", Founders.request)
ROUTES.call("POST /v1/founders/add", "founders", Founders.add)
ROUTES.call("POST /v1/peers/address", "membership", Membership.use_address)
ROUTES.call("POST /v1/revoke", "membership", Membership.revoke)


@ROUTES.add("POST /v1/invite")
async def _invite(
    membership: Membership,
    *,
    role: Role = Role.MEMBER,
    expires_s: int = 72 * 3600,
    local: bool = False,
) -> object:
    invite = membership.invite(role, expires_s, local=local)
    await membership.audit_invite(invite)
    return invite


@ROUTES.add("POST /v1/invite/withdraw")
async def _withdraw_invite(founders: Founders, *, invite: str) -> object:
    await founders.withdraw_invite(invite)
    return {"withdrawn": True}


@ROUTES.add("POST /v1/roster/update")
async def _update_roster(context: NodeContext, *, invite: str) -> object:
    return await update_running_node(context, invite)


@ROUTES.add("POST /v1/retire")
async def _retire(departures: Retirement, *, who: str, confirmed: bool = False) -> object:
    return await departures.retire(who, confirmed=confirmed)


@ROUTES.add("POST /v1/away")
async def _away(membership: Membership, *, until_us: int = 0) -> object:
    """`until_us` is the end of the absence; 0 withdraws the announcement."""
    return await membership.announce_absence(until_us)
