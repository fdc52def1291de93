"""`meshpacs share` prints what to send, and lists and ends links."""

import json

import pytest

from tests.cli.served_node import served
from tests.node.fake_node_service import FakeNodeService

STUDY = "1.2.826.0.1.17"
SHARE = {
    "id": "ab12", "state": "open", "study_uid": STUDY, "series": [], "by": "eva",
    "created_us": 1_800_000_000_000_000, "until_us": 1_800_172_800_000_000, "uses": 0,
    "code": "0815", "opened_us": [1_800_000_600_000_000],
}  # fmt: skip
LINK = "https://images.example.org/s#abc"


class FakeSharing:
    """Makes one link, and remembers what was requested."""

    def __init__(self):
        self.bodies = []

    async def all(self):
        return [SHARE]

    async def revoke(self, which):
        self.bodies.append(which)
        return [SHARE]

    async def add(self, body):
        self.bodies.append(body)
        return SHARE | {"link": LINK, "local": False}


@pytest.fixture
def sharing():
    return FakeSharing()


@pytest.fixture
def node(tmp_path, sharing):
    with served(tmp_path, FakeNodeService(), sharing=sharing) as node:
        yield node


def test_a_study_is_shared_by_a_link_and_a_code(node, sharing):
    printed = node.run("share", STUDY, "--for", "7d", "--uses", "2", "--code").output
    assert printed.startswith(f"{LINK}\n")
    assert "Give the code by telephone: 0815" in printed
    assert "meshpacs share revoke ab12" in printed
    (body,) = sharing.bodies
    assert (body.study_uid, body.for_s, body.uses, body.code) == (STUDY, 7 * 86_400, 2, True)


def test_programs_get_the_link_as_json(node):
    assert json.loads(node.run("share", STUDY, "--json").output)["link"] == LINK


def test_links_are_listed_with_their_state(node):
    printed = node.run("share", "list").output
    assert all(part in printed for part in ("ab12", STUDY, "can be opened", "1 time, last"))


def test_a_link_is_revoked(node, sharing):
    assert node.run("share", "revoke", "ab12").output == "1 link revoked.\n"
    assert sharing.bodies == ["ab12"]
