"""What a newcomer meets at the terminal: the help, hints and completion."""

import re
from pathlib import Path

import pytest
import trio
from click.shell_completion import ShellComplete

from meshpacs.cli import completion
from meshpacs.cli.main import FAILED, meshpacs, run
from meshpacs.common.errors import LocalFault
from meshpacs.common.manual import INDEX, manual_pages
from tests.admin_client.test_run_as_service import serve_commands
from tests.node.whole_nodes import local_mesh


def offered(*words):
    shell = ShellComplete(meshpacs, {}, "meshpacs", "_MESHPACS_COMPLETE")
    return [item.value for item in shell.get_completions([*words[:-1]], words[-1])]


def names_under(title, text):
    lines = text.partition(f"{title}:\n")[2].partition("\n\n")[0].splitlines()
    return [line.split()[0] for line in lines if not line.startswith("   ")]


def test_help_begins_with_the_commands_of_the_readme(capsys):
    readme = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")
    shown = set(re.findall(r"(?m)(?:^    |`)meshpacs (\w+)", readme))
    run(["--help"])
    beginning = capsys.readouterr().out.partition("Node:")[0]
    first_steps = names_under("First steps", beginning)
    assert first_steps[0] == "setup"
    assert set(first_steps) == shown | {"status", "health"}
    assert {"init", "up", "import", "find"} <= shown


def test_all_pages_are_listed_in_the_manuals_order(capsys):
    run(["help"])
    names = names_under("Pages of the manual", capsys.readouterr().out)
    assert names[0] == "tutorial"
    assert sorted([*names, INDEX]) == sorted(manual_pages())


@pytest.mark.parametrize(
    ("typed", "hint"), [("logs", "journalctl"), ("config get name", "config check")]
)
def test_a_guessed_command_gets_advice(typed, hint, capsys):
    assert run(typed.split()) == FAILED
    assert hint in capsys.readouterr().err


def test_completion_offers_settings():
    assert offered("config", "set", "mesh.lis") == ["mesh.listen="]


async def test_clinics_are_completed_and_suggested(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North")
        await mesh.member("South End", north)
        with pytest.raises(LocalFault, match=r"Did you mean South End\?"):
            north.service.membership.find_member("suoth end")
        await serve_commands(north, mesh.nursery)
        home = "--home", str(north.home.folder)
        assert await trio.to_thread.run_sync(offered, *home, "ping", "s") == ["South End"]
        monkeypatch.setenv("_MESHPACS_COMPLETE", "bash_complete")
        assert await trio.to_thread.run_sync(offered, "ping", *home, "") == ["'South End'"]
        monkeypatch.setattr(completion, "other_owner", lambda _: "meshpacs")
        assert offered(*home, "ping", "") == []


async def test_an_invite_that_no_other_host_could_use_names_the_command_to_run(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        port = north.context.listening[0].rpartition(":")[2]
        with pytest.raises(LocalFault, match=f"config set mesh.listen=0.0.0.0:{port} --restart"):
            north.service.membership.invite()
