"""Shows what a node holds, and lets its erasures become final."""

from meshpacs.mesh.signed_notes.erasure_steps import UNCONFIRMED_HOURS
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S
from tests.mesh.fetching.fetch_nodes import STUDY


def held(node):
    return len(node.context.archive.study_entries(STUDY))


async def pass_a_week(node, monkeypatch):
    """Let the node believe that it is a week later."""
    store = node.service.erasures._store
    monkeypatch.setattr(store, "_wall", lambda wall=store._wall: wall() + STOPPABLE_S * 1_000_000)
    hidden = [bytes.fromhex(name) for name in node.context.archive.hidden.names()]
    await store.do(lambda _: store.table.count_hour(hidden * UNCONFIRMED_HOURS))
    await node.service.erasures.erased_copies.apply()
