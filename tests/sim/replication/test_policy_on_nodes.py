"""The manual's example policy runs unchanged in the kernel, in the engine and on five nodes."""

import re
from pathlib import Path

import pytest

from meshpacs.common.problems import Health
from meshpacs.mesh.replication.checked_policy import lot_of_uid
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.replication.clinic_mesh import ClinicMesh
from meshpacs_sim.replication.policy_runner import PolicyRunner
from meshpacs_sim.replication.workloads import Requested, Stored, StudyWorkload
from tests.node.replication.copy_counts import FAST
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

pytestmark = pytest.mark.expensive

MANUAL = (Path(__file__).parents[3] / "docs/own-policies.md").read_text(encoding="utf-8")
EXAMPLE = re.search(r"```python\n(.*?)```", MANUAL, re.DOTALL)[1]
NAME = "manual_policy:Generous"
QUIET = {"holidays": 0, "vacation_days": 0, "outages": 0, "lost_disks_percent": 0}

USERS = (0, 1, 1, 1, 1, 2, 3, 3, 3, 3, 4)
"""For each study, how many clinics fetch it. An odd number makes the example want half a copy."""
UIDS = [f"1.2.826.0.1.{number}" for number in range(len(USERS))]
USES = [((n + 1 + k) % 5, n) for n, users in enumerate(USERS) for k in range(users)]
"""Clinic and study. The owner of study n is clinic n % 5."""

COUNTED = "SELECT study_uid, good FROM studies WHERE decider = ? AND NOT lacking"


@pytest.fixture
def simulate(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.getbasetemp() / "manual"
    folder.mkdir(exist_ok=True)
    (folder / "manual_policy.py").write_text(EXAMPLE, encoding="utf-8")
    monkeypatch.syspath_prepend(folder)

    def totals(fidelity, **copies):
        tree = {"fidelity": fidelity, "mesh": {"size": 5}, "measure": {"queries": 1}}
        made = run(Scenario.of(tree | {"copies": {"strategy": NAME, **QUIET, **copies}}))
        return dict(zip(*made.results.totals.to_pydict().values(), strict=True))

    return totals


def test_the_example_adds_copies_in_the_kernel(simulate):
    own, default = (simulate("kernel", days=5, strategy=each) for each in (NAME, "meshpacs"))
    assert own["copies_held"] > default["copies_held"]


@pytest.fixture
def in_engine(simulate, monkeypatch):
    """The copies of each study after the history, with the lots of real nodes."""
    events = [Stored(-20 * HOUR, n % 5, n, 1_000_000, n) for n in range(len(UIDS))]
    events += [Requested(-18 * HOUR, clinic, n, ("all",)) for clinic, n in USES]
    copies, run_days = {}, ClinicMesh.run

    def run_and_count(mesh, *given):
        mesh.advance(-12 * HOUR)  # on the same day, as uses age at midnight
        for clinic in mesh.clinics:
            copies.update(clinic.disk.con.execute(COUNTED, (clinic.node,)))
        run_days(mesh, *given)

    monkeypatch.setattr(StudyWorkload, "events", lambda _: iter(events))
    monkeypatch.setattr(StudyWorkload, "keys", lambda self, _: [0] * self._contents)
    monkeypatch.setattr(PolicyRunner, "_lots", [*map(lot_of_uid, UIDS)])
    monkeypatch.setattr(ClinicMesh, "run", run_and_count)
    simulate("engine", days=1)
    return {UIDS[int(number)]: count for number, count in copies.items()}


async def test_engine_and_nodes_end_with_the_same_copies_of_each_study(in_engine, tmp_path):
    outcomes = {(users, in_engine[uid]) for users, uid in zip(USERS, UIDS, strict=True)}
    assert outcomes == {(0, 2), (1, 2), (1, 3), (2, 3), (3, 3), (3, 4), (4, 4)}
    flags = {"copies_least": 2, "copies_space_gib": 1, "copies_policy": NAME}
    async with local_mesh(tmp_path) as mesh:
        nodes = [mesh.new_node(name, copy_intervals=FAST, **flags) for name in "ABCDE"]
        for node in nodes:
            if node is nodes[0]:
                node.found_mesh()
            else:
                await node.join(await nodes[0].invite())
            (node.home.folder / "manual_policy.py").write_text(EXAMPLE, encoding="utf-8")
            await node.start()
        replicators = [node.service.copies for node in nodes]

        async def have(expected):
            found = {}
            for node in nodes:
                found.update(await node.service.copies.store.execute(COUNTED, node.context.node))
            return found == expected

        async def all_uses_count():
            used = [one for each in replicators for one in await each.popular.of_node()]
            return sum(one.clinics for one in used) == len(USES)

        await until(lambda: all(len(each.parts.contacts.online()) == 4 for each in replicators))
        for n in range(len(UIDS)):
            await nodes[n % 5].take_in(tmp_path / str(n), {"image": study(n)})
        await until(lambda: have(dict.fromkeys(UIDS, 2)))
        for clinic, n in USES:
            await nodes[clinic].fetch(UIDS[n])
        await until(all_uses_count)
        await until(lambda: have(in_engine))
        assert [each.policy_problems()[0].level for each in replicators] == [Health.FINE] * 5
