"""The fakes have the methods of the real classes."""

import inspect

import pytest

from meshpacs.archive.file_import.importer import RunningImport
from meshpacs.mesh.fetching.fetch_manager import FetchHandle
from meshpacs.mesh.pending_query import PendingQuery
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.node.outgoing.late_series_checks import HolderChecks
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.search.finder import Finder
from meshpacs.node.search.match_pages import MatchPages
from meshpacs.node.storage_commitment import CommitmentCheck
from meshpacs.operation.operated_node import OperatedNode
from tests.node import fake_node_service


@pytest.mark.parametrize(
    ("fake", "real"),
    [
        (fake_node_service.FakeNodeService, (OperatedNode, Finder, Retrievals, HolderChecks)),
        (fake_node_service.FakePendingQuery, (PendingQuery,)),
        (fake_node_service.FakeMatchPages, (MatchPages,)),
        (fake_node_service.FakeFollowing, (FetchHandle,)),
        (fake_node_service.FakeImporting, (RunningImport,)),
        (fake_node_service.FakeInstanceReceiver, (InstanceReceiver,)),
        (fake_node_service.FakeRetrieving, (InstanceStream,)),
        (fake_node_service.FakeCommitmentCheck, (CommitmentCheck,)),
    ],
)
def test_each_method_of_a_fake_has_the_parameters_of_the_real_one(fake, real):
    for name, method in inspect.getmembers(fake, inspect.isfunction):
        if name.startswith("_"):
            continue
        (real_method,) = (getattr(each, name) for each in real if hasattr(each, name))
        assert parameters(method) == parameters(real_method), name
        assert inspect.iscoroutinefunction(method) == inspect.iscoroutinefunction(real_method), name


def parameters(method):
    found = inspect.signature(method).parameters.values()
    return [(each.name, each.kind, each.default) for each in found if each.name != "self"]
