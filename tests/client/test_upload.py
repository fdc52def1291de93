"""`Node.store` sends several files in one request, but keeps their order."""

import io
from types import SimpleNamespace

from pydicom import dcmread

from meshpacs.client import upload
from meshpacs.client.node import Node
from meshpacs.common.limits import MAX_JOINED_FILES
from tests.mesh.fetching.fetch_nodes import instance


def requests_of(instances):
    """The number of files in each request of `store`."""
    counts = []

    def follow(_path, body):
        counts.append(len(body))
        return {"files": [{"outcome": "stored"}] * len(body)}

    node = SimpleNamespace(_client=SimpleNamespace(follow=follow), _home=None)
    assert Node.store(node, instances).stored == sum(counts)
    return counts


def images(*numbers):
    return [dcmread(io.BytesIO(instance(number))) for number in numbers]


def test_a_request_has_a_limited_number_of_files():
    assert requests_of(images(*range(MAX_JOINED_FILES + 1))) == [MAX_JOINED_FILES, 1]


def test_a_request_has_a_limited_size(monkeypatch):
    monkeypatch.setattr(upload, "REQUEST_BYTES", 1.5 * len(instance(1)))
    assert requests_of(images(1, 2, 3)) == [2, 1]


def test_a_second_version_is_sent_once_the_first_is_stored():
    assert requests_of(images(1, 2, 1)) == [2, 1]


def test_a_generator_continues_once_its_item_is_stored():
    assert requests_of(iter(images(1, 2))) == [1, 1]
