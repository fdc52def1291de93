"""Two clinics as processes publish, find and withdraw a case with commands."""

import pytest

from testbed.nodes import mesh
from tests.cli.commands.test_collection import say
from tests.features.research.teaching.community import ROOT, striped

pytestmark = [pytest.mark.live, pytest.mark.slow]


def test_a_case_is_published_found_by_a_similar_image_and_withdrawn(tmp_path):
    study, other = f"{ROOT}.1", f"{ROOT}.2"
    with mesh(tmp_path, 2) as (north, south):
        for node, file in ((north, striped(1, "A", 0)), (south, striped(2, "B", 10))):
            (folder := tmp_path / f"for-{node.name}").mkdir()
            (folder / "image").write_bytes(file)
            node.import_files(folder)
        say(north, "collection", "new", "chest", "--community", south.name)
        assert "not take part in such a community" in say(south, "case", "find", code=2)
        say(south, "collection", "accept", "chest")
        publish = "case", "publish", "chest", study, "--yes", "--diagnosis"
        assert "of the patient: Erika" in say(north, *publish, "Bulla of Erika", code=2)
        assert "Published 1 instance to chest" in say(north, *publish, "Bulla")
        found = say(south, "case", "find", "bull*", "--like", other, f"{other}.1.1")
        assert "Bulla" in found
        assert "1 case; 2 of 2 clinics answered" in found
        assert study in say(north, "case", "list")
        say(north, "case", "withdraw", "chest", study)
        assert south.run("case", "find")["cases"] == []
