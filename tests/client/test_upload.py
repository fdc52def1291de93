"""`Node.store` sends several files before it reads their answers, but keeps their order."""

import io
from types import SimpleNamespace

from pydicom import dcmread

from meshpacs.client.node import Node
from meshpacs.client.upload import UNANSWERED
from tests.mesh.fetching.fetch_nodes import instance


def steps_of(instances):
    """What `store` does: `>` for each request, and `<` for each answer that it reads."""
    steps = []

    def answer():
        steps.append("<")
        yield {"event": "stored", "outcome": "stored"}

    def lines(_path, _body):
        steps.append(">")
        return answer()

    node = SimpleNamespace(_client=SimpleNamespace(lines=lines), _home=None)
    assert Node.store(node, instances).stored == steps.count(">")
    return "".join(steps)


def images(*numbers):
    return [dcmread(io.BytesIO(instance(number))) for number in numbers]


def test_a_limited_number_of_files_waits_for_answers():
    assert steps_of(images(*range(UNANSWERED + 1))) == ">" * UNANSWERED + "<>" + "<" * UNANSWERED


def test_a_second_version_is_sent_once_the_first_is_stored():
    assert steps_of(images(1, 2, 1)) == ">><<><"


def test_a_generator_continues_once_its_item_is_stored():
    assert steps_of(iter(images(1, 2))) == "><><"
