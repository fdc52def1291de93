"""`meshpacs audit` shows who has opened studies, and whether the record was changed."""

import json

import pytest

from tests.cli.served_node import served
from tests.node.fake_node_service import FakeNodeService


@pytest.fixture
def node(tmp_path):
    with served(tmp_path / "home", FakeNodeService()) as running:
        yield running


def test_who_names_the_clinics_that_have_not_said_everything(node):
    alone = node.run("audit", "who", "--patient", "4711")
    assert "Eva Muster" in alone.stdout
    assert "Clinic" not in alone.stdout
    shown = node.run("audit", "who", "--patient", "4711", "--everywhere").stdout
    assert "Clinic 0 " not in shown
    assert "Clinic 1 does not allow this" in shown
    assert "Clinic 2 cannot answer this, because it runs an older version." in shown
    assert "Clinic 3 did not answer." in shown
    assert "Clinic 4 was not asked" in shown
    assert "Clinic 5 has older entries, which are not shown." in shown


def test_a_record_that_was_written_anew_is_no_success(node):
    checked = node.run("audit", "check")
    assert checked.return_value == 1
    assert "Entries before 2023-11-14 " in checked.stdout
    assert "1 entry, 3 daily digests found" in checked.stdout
    document = json.loads(node.run("audit", "check", "--json").stdout)
    assert document["lost_us"] == [1_700_000_000_000_000]
