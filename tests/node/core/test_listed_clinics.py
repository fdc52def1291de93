"""An entry of a setting keeps meaning one clinic, whatever names the members choose."""

import pytest
import trio
from click.testing import CliRunner

from meshpacs.cli.commands.config import config
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import short
from meshpacs.common.structs import replace
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.listed_clinics import BLOCKED, FIELDS
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

HOLDERS = "copies.members"


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def three(mesh):
    north = await mesh.founder("North")
    return north, await mesh.member("South", north), await mesh.member("West", north)


async def rename(clinic, name, seen_by):
    file = clinic.context.config
    file.config = replace(file.config, name=name)
    await clinic.service.membership.publish()
    await until(lambda: seen_by.context.chosen_names()[clinic.context.node] == name)


async def write(clinic, entry):
    """Put an entry into each setting as it is, like an editor."""
    await clinic.service.change_settings(
        {key: entry if key == "sharing.through" else (entry,) for key in FIELDS}
    )


def listed(clinic):
    return {key: clinic.context.listed(key) for key in FIELDS}


async def reported(clinic):
    report = await clinic.service.health.report()
    return [problem.what for problem in report.troubles if "in config.toml has" in problem.what]


@pytest.mark.parametrize("by_name", [True, False])
async def test_an_entry_follows_its_clinic_through_renames_and_a_restart(three, by_name):
    north, south, west = three
    entry = "south" if by_name else short(south.context.node)
    await write(north, entry)
    written = north.home.config.read_bytes()
    await rename(south, "Radiology", north)
    await rename(west, entry, north)
    await north.stop()
    await north.start()
    assert listed(north) == {key: {south.context.node} for key in FIELDS}
    assert north.context.own_reader_lists()[1] == (south.context.node,)
    assert await reported(north) == []
    assert north.home.config.read_bytes() == written


async def test_a_prepared_name_is_reported_until_its_clinic_joins(mesh):
    north = await mesh.founder("North")
    await write(north, "South")
    assert len(await reported(north)) == len(FIELDS)
    south = await mesh.member("South", north)
    assert listed(north) == {key: {south.context.node} for key in FIELDS}
    assert await reported(north) == []


async def test_a_name_that_two_have_allows_neither_and_blocks_both(three):
    north, south, west = three
    await rename(west, "SOUTH", north)
    await write(north, "South")
    both = {south.context.node, west.context.node}
    assert listed(north) == {key: both if key == BLOCKED else set() for key in FIELDS}
    assert len(await reported(north)) == len(FIELDS)
    await rename(south, "Radiology", north)
    assert north.context.listed(BLOCKED) == both


@pytest.mark.parametrize("name", ["0123abcd", "0123abcd" * 8, "founders", "auto"])
async def test_a_name_that_looks_like_an_id_or_a_word_gains_nothing(three, name):
    north, _, west = three
    await rename(west, name, north)
    await north.service.change_settings({"health.share": (name,)})
    assert not north.context.listed("health.share")


@pytest.mark.parametrize("by_name", [True, False])
async def test_a_clinic_that_joins_again_keeps_its_block_but_no_right(three, by_name):
    north, south, west = three
    await write(north, "South" if by_name else south.context.node.hex())
    await north.service.membership.revoke("South")
    await rename(west, "South", north)
    assert [key for key in FIELDS if west.context.node in north.context.listed(key)] == [BLOCKED]
    problems = await reported(north)
    assert len(problems) == len(FIELDS) - 1
    assert all("'South (" in what and "no longer a member" in what for what in problems)
    await rename(west, "West", north)
    assert north.context.own_reader_lists()[1] == (west.context.node,)


async def test_typed_entries_become_ids_and_only_written_ones_may_match_nobody(three):
    north, south, _ = three
    with_ids = north.context.listed_clinics.with_ids
    whole = south.context.node.hex()
    await north.service.change_settings({BLOCKED: ("East",)})
    typed = {BLOCKED: ("east", "south", whole[:8]), "health.share": ("founders", "South")}
    assert with_ids(typed) == {BLOCKED: ("East", whole), "health.share": ("founders", whole)}
    for key, entry in ((HOLDERS, "East"), (HOLDERS, "0" * 64), (BLOCKED, "North")):
        with pytest.raises(LocalFault, match=r"does not match any.*South \(.*West \("):
            with_ids({key: (entry,)})


async def test_the_commands_of_a_stopped_node_store_ids_and_show_names(three):
    north, south, west = three
    await rename(south, "Meier, Schulz", north)
    ids = south.context.node.hex(), west.context.node.hex()
    await north.stop()

    async def run(*words):
        arguments = [*words, "--home", str(north.home.folder)]
        return await trio.to_thread.run_sync(CliRunner().invoke, config, arguments)

    assert (await run("set", f"{HOLDERS}=East")).exit_code
    await run("set", f"{HOLDERS}=West")
    await run("set", f"{HOLDERS}=meier, schulz,{ids[1][:8]}", "sharing.through=West")
    written = load_config(north.home.config)
    assert (written.copies_members, written.sharing_through) == (ids, ids[1])
    text = north.home.config.read_text("utf-8")
    assert f'"]  # ids of Meier, Schulz ({ids[0][:8]}), West ({ids[1][:8]})\n' in text
    assert text.count("# ids of") == 2
    shown = (await run("check")).output
    assert '"Meier, Schulz", West' in shown
    assert ids[1] not in shown
