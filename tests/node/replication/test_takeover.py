"""What was fetched from a clinic that has left the mesh gets copies, too."""

from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copying_nodes import eventually


async def test_a_fetched_study_is_copied_once_its_clinic_has_left(copying_nodes, autojump_clock):
    nodes = await copying_nodes(3, without=["bert"])
    anna, bert, carl = nodes
    bert.take(instance(1))
    await anna.fetch()
    anna.take(instance(2, study="1.2.826.0.1.8"))
    await eventually(lambda: anna.counted() == {"1.2.826.0.1.8": 2})
    nodes.left.add(bert)
    await eventually(lambda: anna.counted().get(STUDY) == 2, hours=0.1)
    assert carl.entries()


async def test_a_clinic_that_was_off_when_another_one_left_takes_over_its_studies_later(
    copying_nodes, autojump_clock
):
    nodes = await copying_nodes(3, without=["bert"])
    anna, bert, carl = nodes
    bert.take(instance(1))
    await carl.fetch()
    await eventually(lambda: len(carl.parts.store.fact("members", ())) == 3)
    await carl.stop()
    nodes.left.add(bert)
    await nodes.restart(carl)
    await eventually(anna.entries, hours=0.1)
