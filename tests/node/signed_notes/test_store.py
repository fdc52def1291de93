"""A node signs notes about studies, and knows whose notes count."""

import pytest

from meshpacs.common.clock import wall_us
from meshpacs.common.disk import IndexDamaged
from meshpacs.common.errors import LocalFault
from meshpacs.mesh.membership.founder_chains import Founder, Remove
from meshpacs.mesh.signed_notes import note_table
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.stored_identity import StoredIdentity
from meshpacs.node.signed_notes.store import NoteStore
from tests.mesh.membership.sample_mesh import founder, mesh_of


@pytest.fixture
async def anna(tmp_path):
    """A mesh with a second founder, and the notes of its first member, who has that key."""
    mesh, second = mesh_of(), founder("second")
    mesh.decide(Founder(second.public))
    identity = StoredIdentity(mesh.anna, second, b"secret", mesh.mesh, mesh.roster, "")
    store = await NoteStore.open(tmp_path / "notes.sqlite", identity, wall_us)
    yield mesh, store
    await store.close()


async def test_notes_of_a_founder_count_also_after_its_removal(anna):
    mesh, store = anna
    erasure = await store.write(Act.ERASE, store.digest("1.2.3"), number=3)
    stop = await store.write(Act.END, erasure.digest, as_founder=True)
    mesh.decide(Remove(founder("second").public, 0))
    assert founder("second").public not in mesh.roster.state.founders
    assert store.reader()(stop.packed) == stop


async def test_who_has_signed_too_many_notes_is_told_and_receipts_leave_room_for_holds(
    anna, monkeypatch
):
    _, store = anna
    monkeypatch.setattr(note_table, "most_notes", lambda _: 10)
    study = store.digest("1.2.3")
    for _ in range(9):
        last = await store.write(Act.HIDDEN, study)
    with pytest.raises(LocalFault, match="maximum number"):
        await store.write(Act.HIDDEN, study)
    hold = await store.write(Act.HOLD, study, after_s=last.note.at_s + 60)
    assert hold.note.at_s == last.note.at_s + 61
    with pytest.raises(LocalFault, match="maximum number"):
        await store.write(Act.END, hold.digest)
    assert len(store.table.notes) == 10


@pytest.mark.parametrize("table", ["studies", "notes"])
async def test_a_large_damaged_file_is_found_after_the_start_and_begun_anew(
    anna, tmp_path, monkeypatch, table
):
    _, store = anna
    await store.write(Act.ERASE, store.digest("1.2.3"))
    ((page,),) = await store.execute("SELECT rootpage FROM sqlite_schema WHERE name = ?", table)
    await store.close()
    with (path := tmp_path / "notes.sqlite").open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"damage")
    monkeypatch.setattr(NoteStore, "CHECKED_AT_ONCE_BYTES", 0)
    if table == "studies":  # a start does not read it
        store = await NoteStore.open(path, store._identity, wall_us)
        with pytest.raises(IndexDamaged):
            await store.check()
        await store.close()
    store = await NoteStore.open(path, store._identity, wall_us)
    await store.check()
    assert not len(store.table.notes)
    assert path.with_name("notes.sqlite.damaged").exists()
    await store.close()
