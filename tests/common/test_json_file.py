"""A JSON file of the home follows its row of the table."""

import os

import pytest
from structlog.testing import capture_logs

from meshpacs.common.disk import write_secret
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.common.file_watch import FileWatch
from meshpacs.common.json_file import JsonFile
from meshpacs.web.tokens import TokenFile
from meshpacs.web.users import UserFile


@pytest.mark.parametrize("garbage", [b"", b"[]", b'{"\xff": 1}'])
def test_the_table_decides_what_happens_to_a_damaged_file(tmp_path, garbage):
    def damaged(name):
        write_secret(tmp_path / name, garbage)
        return JsonFile(tmp_path / name, dict[str, int])

    with capture_logs() as logs:
        assert damaged("history.json").now == {}
    assert [line["event"] for line in logs] == ["store_begun_anew"]
    with pytest.raises(Damaged):
        damaged("restrictions.json")
    users = damaged("users.json")
    with pytest.raises(Damaged), users.locked():
        users.write({})
    assert users.path.read_bytes() == garbage


def test_contents_that_could_not_be_written_are_not_used(tmp_path):
    file = JsonFile(tmp_path / "absent" / "moves.json", dict[str, int])
    with pytest.raises(MeshError):
        file.write({"a": 1})
    assert file.now == {}


def test_a_file_that_is_replaced_with_the_same_size_and_time_has_changed(tmp_path):
    write_secret(file := tmp_path / "config.toml", b"a")
    watch, before = FileWatch(lambda: [file]), file.stat()
    watch.note_reading()
    assert not watch.has_changed
    write_secret(file, b"b")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert watch.has_changed


@pytest.mark.parametrize("watched", [UserFile, TokenFile])
def test_a_file_that_locks_everybody_out_is_a_problem_while_it_is_damaged(tmp_path, watched):
    write_secret(path := tmp_path / "users.json", b"{x")
    file = watched(path)
    (problem,) = file.problems()
    assert "users.json" in problem.what
    path.unlink()
    assert not [*file.problems()]
