"""The store of copies stays fast with many studies."""

from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.node.replication.copy_store import CopyStore

NODE, STUDIES = NodeId(bytes(32)), 500


async def test_a_page_of_own_studies_does_not_read_all_of_them(tmp_path):
    store, steps = await CopyStore.open(tmp_path / "copies.sqlite", NODE, 2, 0), []

    def read_page(con):
        for number in range(STUDIES):
            store.table.hold_own(LeasedStudy(f"1.{number:03}", NODE, Digest(bytes(32)), 1, 1), 0)
        store.shared.keep_up()
        con.set_progress_handler(lambda: steps.append(None), 1)
        return store.own_studies("1.007", 2)

    page = await store.do(read_page)
    await store.close()
    assert page == {"1.008": 1, "1.009": 1}
    assert len(steps) < STUDIES
