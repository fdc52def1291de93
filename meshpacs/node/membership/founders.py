"""`Founders`: restores a lost founder's key, and adds further founders."""

import trio

from meshpacs.common.disk import write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import short
from meshpacs.common.logger import log
from meshpacs.mesh.membership.founder_chains import Close, Founder
from meshpacs.mesh.membership.invite import read_invite
from meshpacs.mesh.membership.keys import (
    FounderKey,
    fingerprint,
    read_founder_request,
    write_founder_request,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.views import FounderRequestView, FounderView


class Founders:
    def __init__(self, context: NodeContext, membership: Membership) -> None:
        self._context = context
        self._membership = membership

    def all(self) -> tuple[FounderView, ...]:
        own = self._context.stored_identity.founder
        keys = sorted(self._context.roster.state.founders)
        return tuple(
            FounderView(short(fingerprint(key)), own is not None and key == own.public)
            for key in keys
        )

    async def restore(self, recovery_key: str) -> FounderView:
        """Make this node a founder, with the recovery key of one whose node is lost.

        Raises:
            LocalFault: the key is mistyped, of another mesh, or no longer valid; or this node is a
                founder already.
        """
        key = FounderKey.from_paper(recovery_key)
        own = self._context.stored_identity.founder
        if self._context.is_founder and own is not None and own.public != key.public:
            raise LocalFault(  # its own key would be lost
                "This node is already a founder, with a different key.",
                "It can invite and revoke clinics. Restore the lost founder at another clinic.",
            )
        if key.public not in self._context.roster.state.founders:
            raise LocalFault(
                "This recovery key does not belong to a founder of this mesh.",
                "Check that it was printed for this mesh, and that no founder has removed it.",
            )
        await self._keep(key)
        log.info("founder_restored", founder=short(fingerprint(key.public)))
        return FounderView(short(fingerprint(key.public)), here=True)

    async def request(self) -> FounderRequestView:
        """Make a founder's key for this node. It is valid once a founder has added it.

        Raises:
            LocalFault: this node is a founder already.
        """
        if self._context.is_founder:
            raise LocalFault("This node is already a founder.")
        key = self._context.stored_identity.founder or FounderKey.create()
        await self._keep(key)
        return FounderRequestView(write_founder_request(key.public), key.paper())

    async def add(self, request: str) -> FounderView:
        """Add a founder, given by the text that `request` has made at another node.

        Raises:
            LocalFault: the text is mistyped, or this node is no founder.
        """
        public = read_founder_request(request)
        if public not in self._context.roster.state.founders:
            await self._membership.decide(Founder(public))
            log.info("founder_added", founder=short(fingerprint(public)))
        return FounderView(short(fingerprint(public)), here=False)

    async def withdraw_invite(self, text: str) -> None:
        """Withdraw an invite that nobody has used.

        Raises:
            LocalFault: it is no invite of this mesh or was used, or this node is no founder.
        """
        invite = read_invite(text)
        if invite.mesh != self._context.roster.mesh:
            raise LocalFault("This invite is for another mesh.", "Withdraw it there.")
        names = self._context.names()
        if used := [names.get(n, short(n)) for n in self._context.roster.redeemers(invite.public)]:
            raise LocalFault(
                f"{' and '.join(used)} has joined with this invite.",
                f"`meshpacs revoke {used[0]}` removes that clinic.",
            )
        await self._membership.decide(Close(invite.public))
        log.info("invite_withdrawn", invite=short(invite.public))

    async def _keep(self, key: FounderKey) -> None:
        file = self._context.home.founder_key
        await trio.to_thread.run_sync(write_secret, file, key.pack())
        self._context.stored_identity.founder = key
