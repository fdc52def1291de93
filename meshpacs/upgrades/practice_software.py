"""The steps for the results and proposals of practice software."""

from meshpacs.common.workers import logged
from meshpacs.features.practice_software import proposals
from meshpacs.features.practice_software.model.results import ResultState
from meshpacs.features.practice_software.results import outbox
from meshpacs.features.practice_software.results.own_study import own_study
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.home import Home
from meshpacs.upgrades.databases import change, select, tables

LIST_UNFILED = """
CREATE TABLE unfiled AS SELECT id FROM results WHERE id NOT IN (SELECT id FROM filed);
"""

MOVE_ORDERS = "INSERT OR IGNORE INTO answered SELECT * FROM orders; DROP TABLE orders;"


def convert_outbox(home: Home) -> None:
    """Release 0.4.0 had one order for each study. List its results for `file_results`."""
    found = tables(home.results)
    if found and select(home.results, "PRAGMA user_version") == [0]:
        orders = MOVE_ORDERS if "orders" in found else ""
        change(home.results, outbox.SCHEMA + LIST_UNFILED + orders)


async def file_results(node: WholeNode) -> None:
    """Note the results that 0.4.0 has sent, as being in the chart of the present patient.

    Those that it has queued are still sent without staff, even for an imported study.
    """
    if "unfiled" not in tables(node.context.home.results):
        return
    filing = node.practice_software.filing
    with logged("upgrade_postponed"):  # until the archive can be read
        unfiled = {name for (name,) in await filing.outbox.execute("SELECT id FROM unfiled")}
        rows = await filing.outbox.in_state(ResultState.WAITING, ResultState.SENT)
        for row in (row for row in reversed(rows) if row.id in unfiled):
            if (study := await own_study(node.context, row.study_uid)) is None:
                continue
            if row.state is ResultState.SENT:
                if await filing.is_wrong_entry(study):
                    await filing.release(study.uid)
                await filing.file_as_sent(row)
            elif not await filing.is_reassigned(study):
                await filing.release(study.uid)
        await filing.outbox.execute("DROP TABLE unfiled")


async def announce_proposals(node: WholeNode) -> None:
    """Releases up to 0.5.0 stored no announcements, from which proposals are derived now."""
    announced = await node.practice_store.changes.announced_ids()
    for proposal in await node.practice_store.changes.proposals():
        if proposal.old.number not in announced:
            await proposals.adopt(node, proposal)
