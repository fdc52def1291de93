"""flake8-async finds in the reduced files what it would find in the whole ones."""

import re
from pathlib import Path

import pytest

import check_async

SOURCE = '''import trio
from contextlib import asynccontextmanager

async def harmless():
    await trio.sleep(1)

@asynccontextmanager
async def context():
    with trio.CancelScope():
        yield

def generator():
    with trio.CancelScope():
        yield  # ASYNC101

class Link(
    object
):
    """A class."""

    @property
    def harmless(self):
        pass

    async def __aexit__(self, *_):
        await trio.sleep(1)  # ASYNC102

    async def close(self):
        try:
            await trio.sleep(1)
        except trio.Cancelled:  # ASYNC103
            pass
        finally:
            await trio.sleep(1)  # ASYNC102

    async def lines(self):
        with open("file"):
            yield  # ASYNC119

    async def report(self):
        try:
            await trio.sleep(1)
        except OSError:
            await trio.sleep(1)  # ASYNC120
            raise
'''


@pytest.mark.expensive
def test_each_mistake_is_reported_at_its_own_line(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    Path("link.py").write_text(SOURCE)
    assert "harmless" not in check_async.reduced(SOURCE)
    assert check_async.main(["."]) == 1
    found = re.findall(r"link.py:(\d+):\d+: (ASYNC\d+)", capfd.readouterr().out)
    marked = [(n, line[-8:]) for n, line in enumerate(SOURCE.split("\n"), 1) if "# ASYNC" in line]
    assert sorted((int(line), rule) for line, rule in found) == marked


@pytest.mark.expensive
def test_a_file_is_checked_again_unless_it_has_passed_as_it_is(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source = "async def close():\n    try: await work()\n    finally: {}\n"
    Path("link.py").write_text(source.format("pass"))
    assert check_async.main(["."]) == 0
    with monkeypatch.context() as patch:
        patch.delattr(check_async, "subprocess")
        assert check_async.main(["."]) == 0
    Path("link.py").write_text(source.format("await work()"))
    assert check_async.main(["."]) == check_async.main(["."]) == 1
