"""A practice that loses its host keeps its lists, and gets its studies back."""

import shutil

import pytest

from meshpacs.node.core.config_change import change_settings
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.readers.practices import ANNA, image, listed, practices, receive
from tests.node.restrictions.test_consent_commands import choose, restored, same_notes, save
from tests.operation.backup.backed_up_nodes import lose_and_restore
from tests.waiting import until

NEW = "1.2.826.0.1.78"


async def test_a_restore_keeps_the_newest_lists(tmp_path, hides):
    many = ("Sued", *(f"{number:064x}" for number in range(40)), "𝔸" * 64)
    async with practices(tmp_path, hides=hides) as three:
        west, nord = three.west, three.nord
        await west.service.change_settings({"copies.members": ("*",)})
        await three.change(west, browse=("*",))
        await save(west, tmp_path / "backup")
        await three.change(west, browse=(), blocked=many)
        await west.service.change_settings({"copies.members": ("Nord",)})
        await west.service.list_notes.catch_up()
        await same_notes(west, nord, three.sued)
        await restored(west, tmp_path / "backup")
        await three.change(west)
        config = west.context.config.config
        assert (config.readers_browse, config.copies_members) == ((), ("Nord",))
        assert {*config.readers_blocked} == {*many}
        assert await listed(nord) == await listed(three.sued, *ANNA) == set()

        await three.change(west, blocked=())
        await west.service.list_notes.catch_up()
        if hides:  # the blocked clinic's exchange has given no grant
            three.let_exchanges_age()
        assert await listed(three.sued, *ANNA) == {STUDY}


@pytest.mark.parametrize(
    ("key", "merged"), [("blocked", ("Nord", "Ost", "Sued")), ("browse", ("Ost",))]
)
async def test_a_list_changed_before_the_notes_are_back_admits_nobody_new(
    tmp_path, hides, key, merged
):
    async with practices(tmp_path, hides=hides) as three:
        west = three.west
        await save(west, tmp_path / "backup")
        await three.change(west, **{key: ("Sued", "Ost")})
        await west.service.list_notes.catch_up()
        await same_notes(west, three.nord)
        await three.nord.stop()
        await three.sued.stop()
        await lose_and_restore(west, tmp_path / "backup")
        change_settings(west.home.config, {f"readers.{key}": ("Nord", "Ost")})
        await west.service.reload()
        await three.nord.start()
        await until(lambda: not west.home.restored.exists())
        assert getattr(west.context.config.config, f"readers_{key}") == merged


async def test_a_home_that_awaits_its_notes_publishes_the_lists_that_the_roster_has(tmp_path):
    async with practices(tmp_path) as three:
        west = three.west
        await save(west, tmp_path / "backup")
        await three.change(west, blocked=("Sued",))
        newest = west.context.roster.record(west.context.node)
        await three.nord.stop()
        await three.sued.stop()
        await lose_and_restore(west, tmp_path / "backup")
        roster = west.context.roster
        await west.context.engine_driver.call(
            lambda *_: (roster.merge(records=[newest.packed]), [])
        )
        await west.service.membership.publish()
        assert west.home.restored.exists()
        assert newest.record.blocked
        assert roster.record(west.context.node).record.blocked == newest.record.blocked


async def test_a_snapshot_does_not_publish_its_earlier_lists(tmp_path):
    async with practices(tmp_path) as three:
        west = three.west
        await west.service.list_notes.worker.catch_up()
        await west.stop()
        shutil.copytree(west.home.folder, tmp_path / "snapshot", ignore=lambda *_: ["reserve"])
        await west.start()
        await three.change(west, blocked=("Sued",))
        await west.service.list_notes.worker.catch_up()
        newest = west.context.roster.record(west.context.node)
        for node in three.running:
            await node.stop()
        shutil.rmtree(west.home.folder)
        shutil.copytree(tmp_path / "snapshot", west.home.folder)
        await west.start()
        roster = west.context.roster
        await west.service.membership.publish_destinations(("FIRST",))
        assert roster.record(west.context.node).rank < newest.rank
        await west.context.engine_driver.call(  # as a relay would, which has no notes
            lambda *_: (roster.merge(records=[newest.packed]), [])
        )
        await west.service.membership.publish()
        record = roster.record(west.context.node).record
        assert (record.destinations, record.blocked) == (("FIRST",), newest.record.blocked)


async def test_two_lists_that_change_in_one_second_get_two_versions(tmp_path, monkeypatch):
    async with practices(tmp_path) as three:
        west = three.west
        store = west.service.list_notes._store
        monkeypatch.setattr(type(store), "now_s", store.now_s + 10)
        versions = []
        for change in ({"blocked": ("Sued",)}, {"browse": ("Nord",)}):
            await three.change(west, **change)
            await west.service.list_notes.worker.catch_up()
            versions.append(west.context.roster.record(west.context.node).record.lists_version)
        assert versions[0] < versions[1]


async def test_a_holder_without_consent_returns_only_the_owners_part(tmp_path, hides):
    async with practices(tmp_path, hides=hides) as three:
        west, nord = three.west, three.nord
        await save(west, tmp_path / "backup")
        await receive(west, image(NEW))
        own = west.context.archive.study_entries(NEW)
        await until(lambda: nord.context.archive.study_entries(NEW) == own)
        await choose(nord, "opt-in")
        await receive(nord, image(NEW, number=2))
        await restored(west, tmp_path / "backup")
        assert (await west.service.own_studies.lacking()).studies == (NEW,)
        await west.fetch(NEW)
        assert west.context.archive.study_entries(NEW) == own
        assert (await three.sued.service.own_studies.lacking()).studies == ()
