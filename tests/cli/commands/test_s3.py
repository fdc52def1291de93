"""`meshpacs s3`, with a real node and a real object store."""

import re
import subprocess

import pytest

from testbed.images import Study, write_slices
from testbed.nodes import single_node

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(240)]


def test_one_command_moves_an_archive_to_the_bucket_and_one_moves_it_back(tmp_path, s3_store):
    url = s3_store.new_folder()

    def said(*words, typed=""):
        done = subprocess.run(
            node.command("s3", *words), input=typed, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout + done.stderr

    with single_node(tmp_path) as node:
        assert said("move")[0] == said("move", url, "--back")[0] == said("move", "north")[0] == 2
        assert said("move", "--back", "--new")[0] == 2
        assert "once the node runs" in said("move", url, "--cache-gib", "0")[1]
        node.up()
        write_slices(Study(1), 3, tmp_path / "images")
        node.import_files(tmp_path / "images")
        assert re.search(f"(?s){url} has 3 images.*until the key is saved", said("move", url)[1])
        code, shown = said("key", typed="AAAA\n")
        assert (code, node.run("s3", "status")["key_saved"]) == (2, False)
        assert said("key", typed=re.search(r"(\w{4}-){13}\w{4}", shown)[0] + "\n")[0] == 0
        assert node.run("s3", "status")["key_saved"]
        moved = "All images are on the local disk.\n3 images expected: 3 on the disk.\n"
        assert said("move", "--back") == (0, moved)
        assert s3_store.versions(url) == []

        node.down()  # else it reads new images for metadata and text, and so caches them again
        node.configure("search.text", False)
        node.up()
        assert said("move", s3_store.new_folder(), "--cache-gib", "0")[0] == 0
        while node.run("s3", "status")["cached_bytes"]:
            pass
        assert "Lost: 3 images." in said("move", s3_store.new_folder(), "--new")[1]
        assert re.match(r"The remaining images .*\nLost: 3 images", said("move", "--back")[1])
