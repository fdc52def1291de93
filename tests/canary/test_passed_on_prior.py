"""The owner's erasure leaves no name at the clinics that a workstation's export has reached."""

from pathlib import Path

import pytest

from tests.canary.patients import ERASED
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.erasure.erasing_nodes import held, pass_a_week
from tests.node.incoming.test_arrival_gate import (
    IMAGES,
    erase,
    owned,
    short_pauses,  # noqa: F401 - a fixture
)
from tests.node.local_ids.test_restored_instances import exported, receive
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


def files_with_name(node):
    paths = filter(Path.is_file, node.home.folder.rglob("*"))
    name = ERASED.marks["name"].lower().encode()
    return [path for path in paths if path.name != "reserve" and name in path.read_bytes().lower()]


@pytest.mark.parametrize("with_copy", [False, True])
async def test_an_erasure_reaches_an_imported_prior_and_its_copies(
    tmp_path, monkeypatch, with_copy
):
    image = changed(IMAGES[0], **ERASED.attributes)
    async with local_mesh(tmp_path) as mesh:
        owner = await mesh.founder("North", issuer="N")
        importer = await mesh.member("West", owner, issuer="W")
        holder = await mesh.member("East", owner, issuer="E")
        await store(owner, "CT1", image)
        if with_copy:
            await importer.fetch(STUDY)
        await owner.stop()
        await receive(importer, "import", exported(image))
        await holder.fetch(STUDY)
        assert files_with_name(holder)
        await owner.start()
        await until(lambda: owned(importer) == {"North": 1})
        await erase(owner)
        await until(lambda: not (held(importer) or held(holder)))
        for node in (owner, importer, holder):
            assert await node.service.note_exchange.deliver(node.context.other_archives()) == []
        for node in (owner, importer, holder):
            await pass_a_week(node, monkeypatch)
    assert [*map(files_with_name, (owner, importer, holder))] == [[], [], []]
