"""Routes of the admin API for invites, founders and members."""

from typing import Protocol

from meshpacs.common.members import Role
from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.membership.founders import Founders
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.retirement import Departures


class Node(Protocol):
    membership: Membership
    founders: Founders
    departures: Departures


ROUTES = Routes[Node]()


class InviteBody(Body):
    role: Role = Role.MEMBER
    expires_s: int = 72 * 3600
    local: bool = False
    """For another node on the same host."""


class WithdrawBody(Body):
    invite: str
    """The text of the invite."""


class RecoveryKeyBody(Body):
    recovery_key: str


class AddFounderBody(Body):
    request: str


class AddressBody(Body):
    who: str
    """A member's name, or the beginning of its id."""
    address: str
    """`host:port`."""


class RevokeBody(Body):
    who: str
    """A member's name, or the beginning of its id."""


class RetireBody(Body):
    who: str
    confirmed: bool = False
    """If false, this is a dry run that lists the studies that only this member has."""


class AwayBody(Body):
    until_us: int = 0
    """Unix microseconds; 0 if the node is not away."""


@ROUTES.post("/v1/invite", InviteBody)
async def _invite(node: Node, body: InviteBody) -> object:
    invite = node.membership.invite(body.role, body.expires_s, local=body.local)
    await node.membership.audit_invite(invite)
    return invite


@ROUTES.post("/v1/invite/withdraw", WithdrawBody)
async def _withdraw_invite(node: Node, body: WithdrawBody) -> object:
    await node.founders.withdraw_invite(body.invite)
    return {"withdrawn": True}


@ROUTES.get("/v1/founders")
async def _founders(node: Node, _parameters: Parameters) -> object:
    return {"founders": node.founders.all()}


@ROUTES.post("/v1/founders/restore", RecoveryKeyBody)
async def _restore_founder(node: Node, body: RecoveryKeyBody) -> object:
    return await node.founders.restore(body.recovery_key)


@ROUTES.post("/v1/founders/request", Body)
async def _request_founder(node: Node, _body: Body) -> object:
    return await node.founders.request()


@ROUTES.post("/v1/founders/add", AddFounderBody)
async def _add_founder(node: Node, body: AddFounderBody) -> object:
    return await node.founders.add(body.request)


@ROUTES.post("/v1/peers/address", AddressBody)
async def _use_address(node: Node, body: AddressBody) -> object:
    return node.membership.use_address(body.who, body.address)


@ROUTES.post("/v1/revoke", RevokeBody)
async def _revoke(node: Node, body: RevokeBody) -> object:
    return await node.membership.revoke(body.who)


@ROUTES.post("/v1/retire", RetireBody)
async def _retire(node: Node, body: RetireBody) -> object:
    return await node.departures.retire(body.who, confirmed=body.confirmed)


@ROUTES.post("/v1/away", AwayBody)
async def _away(node: Node, body: AwayBody) -> object:
    return await node.membership.announce_absence(body.until_us)
