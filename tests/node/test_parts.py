"""The parts of a node are built in one direction, and none can be built without its guards."""

import inspect

import networkx as nx
import pytest

from meshpacs.features.whole_node import WholeNode
from meshpacs.mesh.engine_driver import EngineDriver
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.outgoing.gate import Gate, Rules
from meshpacs.node.outgoing.member_source import MemberSources
from meshpacs.node.patients.patients import Patients
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.node.search.finder import Finder
from meshpacs.operation.operated_node import OperatedNode
from tests.node.references import references
from tests.node.whole_nodes import local_mesh

GUARDS = [
    (Gate, "rules"), (Gate, "check_current"), (Gate, "wait_for_key"), (Gate, "ask_for_consent"),
    (Rules, "restored_home"), (Rules, "decisions"), (Rules, "excluded_holder"),
    (MemberSources, "may_copy"), (AuditLog, "may_name"), (Patients, "not_asked_about"),
    (PatientNaming, "kept_inside"), (Finder, "restricted"), (NodeDecisions, "apply_notes"),
    (NodeDecisions, "awaits_notes"), (NodeDecisions, "_wrong_entries"),
    (RestrictedCopies, "_without_consent"), (ReadAccess, "_without_consent"),
    (EngineDriver.run, "answering"), (EngineDriver.run, "hide"),
]  # fmt: skip
"""The arguments that decide whether data about a patient may leave."""


@pytest.mark.parametrize(("part", "guard"), GUARDS)
def test_a_guard_is_an_argument_without_a_default(part, guard):
    assert inspect.signature(part).parameters[guard].default is inspect.Parameter.empty


async def references_in(folder, kind):
    """Replication is on, so that its inner parts count, too."""
    async with local_mesh(folder) as mesh:
        node = (await mesh.founder(kind=kind, copies_least=2)).service
        assert node.copies.parts is not None
        # Some features hold the whole node in place of their parts, as others hold the context.
        return references(node, follows_node=kind is not WholeNode)


@pytest.mark.parametrize(("kind", "most"), [(OperatedNode, 6), (WholeNode, 9)])
async def test_the_largest_cycle_of_references_does_not_grow(tmp_path, kind, most):
    graph = await references_in(tmp_path, kind)
    cycle = graph.subgraph(max(nx.strongly_connected_components(graph), key=len))
    assert len(cycle) <= most, [path for *_, path in cycle.edges(data="path")]


async def test_only_these_parts_refer_to_parts_that_are_created_after_them(tmp_path):
    graph = await references_in(tmp_path, OperatedNode)
    created = list(graph)
    assert {edge for edge in graph.edges if created.index(edge[0]) < created.index(edge[1])} == {
        ("membership", "list_notes"),
        ("note_exchange", "set_back"),
        ("fetcher", "finder"),
        ("monitor", "paths"),
    }
