"""Lets a running node say that it has an older release."""

import pytest

from meshpacs.node.membership import membership
from tests.node.whole_nodes import LocalNode
from tests.waiting import until


async def announce_release(
    monkeypatch: pytest.MonkeyPatch, node: LocalNode, version: str, *, to: LocalNode
) -> None:
    """All further records of this node have the version. Those of other nodes keep theirs."""
    older = node.context.node
    make_record = membership.NodeRecord

    def with_version(**fields):
        return make_record(**fields | ({"version": version} if fields["node"] == older else {}))

    monkeypatch.setattr(membership, "NodeRecord", with_version)
    await node.service.membership.publish()
    await until(lambda: to.context.roster.members()[older].version == version)
