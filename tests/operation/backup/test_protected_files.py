"""A backup keeps the files that cannot be made again. `test_home_layout.py` damages each one."""

import json
import shutil

import pytest
from click.testing import CliRunner

from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.cli.main import meshpacs
from meshpacs.common.errors import Damaged
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.restore import restore
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import quiet, save


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        S3HomeFiles(node.home.folder).key(create=True)
        yield node


@pytest.fixture
def backup(tmp_path):
    return tmp_path / "backup"


def kept(done):
    return {each.name: each.state for each in done.kept}


def restored(backup):
    restore(backup, home := Home(backup.with_name("restored")), quiet)
    return home


async def test_a_damaged_key_never_replaces_the_good_one_and_new_images_are_saved(nord, backup):
    key = nord.home.s3_key.read_bytes()
    await save(nord, backup)
    nord.home.s3_key.write_bytes(b"")
    await nord.take_in(backup.with_name("in"), {"1": study(1)})
    for _ in range(2):
        done = await save(nord, backup)
        assert (kept(done), done.record.images) == ({"s3/key": "damaged"}, 1)
    assert done.kept[0].copy.read_bytes() == restored(backup).s3_key.read_bytes() == key
    shutil.copyfile(done.kept[0].copy, nord.home.s3_key)
    assert (await save(nord, backup)).kept == ()


async def test_a_first_backup_names_a_damaged_file_and_keeps_it_damaged(nord, backup):
    nord.home.moves_file.write_bytes(b'{"patients": [')
    assert (await save(nord, backup)).kept == (("moves.json", "damaged", None),)
    assert restored(backup).moves_file.read_bytes() == b'{"patients": ['


@pytest.mark.expensive
async def test_a_new_key_does_not_displace_the_former_one(nord, backup):
    key = nord.home.s3_key.read_bytes()
    await save(nord, backup)
    nord.home.s3_key.unlink()
    new = S3HomeFiles(nord.home.folder).key(create=True).text
    for _ in range(2):
        (former,) = (await save(nord, backup)).kept
        assert (former.state, former.is_problem) == ("replaced", False)
    home = restored(backup)
    assert ((home.folder / former.name).read_bytes(), home.s3_key.read_text()) == (key, new)
    assert (await save(nord, backup, forget=["former"])).kept == ()
    assert not former.copy.exists()


async def test_a_list_that_is_begun_again_after_its_loss_does_not_displace_the_former_one(
    nord, backup
):
    for text in ('{"patients": [1]}', '{"patients": [1, 2]}', "", '{"patients": [3]}'):
        nord.home.moves_file.write_text(text)
        done = await save(nord, backup)
    assert [each.copy.read_text() for each in done.kept] == ['{"patients": [1, 2]}']


@pytest.mark.expensive
async def test_a_database_that_was_made_anew_does_not_displace_the_former_one(nord, backup):
    await nord.take_in(backup.with_name("in"), {"1": study(1)})
    await save(nord, backup)
    await nord.service.holds.hold(uids(await nord.find())[0], "court")
    done = await save(nord, backup)
    assert done.kept == ()
    await nord.stop()
    nord.home.notes.write_bytes(b"garbage" * 1000)
    with pytest.raises(Damaged, match=r"notes\.sqlite is damaged"):
        await save(nord, backup)
    await nord.start()
    (former,) = (await save(nord, backup)).kept
    assert former.copy.name == done.record.files["notes.sqlite"]


async def test_an_audit_log_may_grow_or_lose_a_torn_line_but_not_shrink(nord, backup):
    nord.home.audit_log.mkdir(exist_ok=True)
    for lines, formers in ((b"1\n2\n3", 0), (b"1\n2\n4\n", 0), (b"1\n", 1)):
        (nord.home.audit_log / "2020-01.jsonl").write_bytes(lines)
        assert len((done := await save(nord, backup)).kept) == formers
    assert done.kept[0].copy.read_bytes() == b"1\n2\n4\n"


@pytest.mark.expensive
async def test_the_command_fails_for_a_lost_file_but_not_for_an_offline_key(nord, backup):
    def run(*options):
        words = ["backup", str(backup), "--home", str(nord.home.folder), *options]
        return CliRunner().invoke(meshpacs, words, standalone_mode=False)

    await save(nord, backup)
    nord.home.founder_key.unlink()
    done = run()
    assert (done.return_value, "founder.key" in done.output) == (0, True)
    nord.home.s3_key.unlink()
    done = run()
    assert (done.return_value, "--forget s3/key" in done.output) == (1, True)
    done = run("--forget", "s3/key", "--json")
    (file,) = json.loads(done.stdout)["kept_files"]
    assert (done.return_value, file["name"], file["state"]) == (0, "founder.key", "offline")
