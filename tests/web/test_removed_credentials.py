"""Changes of users and tokens are audited, and removals outlast a restore."""

import shutil

import pytest

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.dicom.ae_registry import add_ae, read_ae_registry, remove_ae
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.web.removed_credentials import keep_removed
from meshpacs.web.tokens import TokenRole, add_token, read_tokens, remove_token
from meshpacs.web.users import UserRole, add_user, change_user, read_users, remove_user, use_code
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.sharing.test_share_state import removals

PASSWORD = "four words are enough"


async def test_changes_while_the_node_is_off_are_audited_with_their_user_and_time(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = mesh.new_node("Nord")
        node.found_mesh()
        act_for(ActingUser("root"))
        add_token(node.home.tokens_file, "ohif", TokenRole.STAFF)
        add_ae(node.home.ae_registry_file, "CT1", "127.0.0.1", services=("store",))
        remove_ae(node.home.ae_registry_file, "CT1")
        last_us = pending_changes(node.home.folder)[-1].at_us
        act_for(ActingUser(""))
        await node.start()
        await until(lambda: not (node.home.folder / "pending-changes.json").exists())
        entries = await node.service.audit.who("", "")
        assert [(each.user, each.detail) for each in entries] == [
            ("root", "token of ohif added as staff"),
            ("root", "AE CT1 at 127.0.0.1 added for store"),
            ("root", "AE CT1 at 127.0.0.1 removed"),
        ]
        assert abs(entries[-1].at_us - last_us) <= 1


@pytest.mark.expensive
async def test_removals_return_from_a_member_and_spare_a_later_user_of_the_name(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        other, home = await mesh.member("Ost", node), node.home
        await node.stop()
        add_user(home.users_file, "eva", UserRole.STAFF, PASSWORD)
        for name in ("stolen", "kept"):
            add_token(home.tokens_file, name, TokenRole.VIEWER)
        shutil.copytree(home.folder, tmp_path / "older")
        remove_user(home.users_file, "eva")
        remove_token(home.tokens_file, "stolen")
        await node.start()
        await until(lambda: len(removals(other)) == 2)
        await node.stop()
        shutil.rmtree(home.folder)
        (tmp_path / "older").rename(home.folder)
        await keep_removed(await node.start())
        await until(lambda: [each.name for each in read_tokens(home.tokens_file)] == ["kept"])
        assert read_users(home.users_file) == ()
        add_user(home.users_file, "eva", UserRole.STAFF, PASSWORD)
        await keep_removed(node.service)
        assert len(read_users(home.users_file)) == 1


async def test_a_restore_does_not_bring_back_the_second_factor_of_a_lost_phone(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = mesh.new_node("Nord")
        node.found_mesh()
        file = node.home.users_file
        use_code(file, add_user(file, "eva", UserRole.STAFF, PASSWORD), "A" * 32, 1)
        older = file.read_bytes()
        change_user(file, "eva", reset_factor=True)
        await node.start()
        await until(lambda: not (node.home.folder / "pending-changes.json").exists())
        file.write_bytes(older)
        await keep_removed(node.service)
        assert read_users(file)[0].factor_state(of_all=False) == "demanded"


@pytest.mark.expensive
async def test_withdrawn_rights_stay_so_after_a_snapshot_unless_they_were_given_again(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        other, users, aes = (
            await mesh.member("Ost", node),
            node.home.users_file,
            node.home.ae_registry_file,
        )
        await node.stop()
        for name in ("eva", "tom"):
            add_user(users, name, UserRole.STAFF, PASSWORD)
        add_ae(aes, "CT1", "127.0.0.1", services=("echo", "store"), may_reject=True)
        node.home.pending_changes.unlink()
        shutil.copytree(node.home.folder, tmp_path / "older")
        for name in ("eva", "tom"):
            change_user(users, name, role=UserRole.VIEWER)
        remove_ae(aes, "CT1")
        add_ae(aes, "CT1", "127.0.0.1", services=("echo",))
        await node.start()
        await until(lambda: len(removals(other)) == 4)
        for each in (node, other):
            await each.stop()
        shutil.rmtree(node.home.folder)
        (tmp_path / "older").rename(node.home.folder)
        for role in (UserRole.VIEWER, UserRole.STAFF):
            change_user(users, "tom", role=role)
        await keep_removed(await node.start())
        await until(lambda: not (node.home.folder / "pending-changes.json").exists())
        await other.start()
        await until(lambda: read_ae_registry(aes)[0].services == ("echo",))
        assert not read_ae_registry(aes)[0].may_reject
        assert [each.role for each in read_users(users)] == [UserRole.VIEWER, UserRole.STAFF]
