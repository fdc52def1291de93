"""The settings of a new node come from its options, a prepared file, and its role."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.node.core import founding, joining, new_settings
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.config_file import ConfigFile, load_config
from meshpacs.node.core.home import Home
from tests.node.whole_nodes import local_mesh


@pytest.mark.parametrize(
    ("prepared", "given", "expected"),
    [
        ('name = "Old"', {}, {"name": "Nord", "copies_least": 2}),
        ("", {"copies": 6, "issuer": "N"}, {"copies_least": 6, "copies_most": 6, "issuer": "N"}),
        ("", {"copies": 0}, {"copies_least": 0}),
        ('name = "Nord"', {"copies": 0}, {"copies_least": 0}),
        ("[copies]\nleast = 3\nspace_gib = 7", {}, {"copies_least": 3, "copies_space_gib": 7}),
        ("[copies]\nleast = 0", {"copies": 2}, {"copies_least": 2}),
        ('[dicom]\nissuer = ""', {}, {"issuer": ""}),
    ],
)
def test_options_precede_a_prepared_file_and_that_the_defaults(tmp_path, prepared, given, expected):
    home = Home(tmp_path)
    home.config.write_text(f"# ours\n{prepared}\n", encoding="utf-8")
    announced = new_settings.new_config(home, "Nord", **given)
    founded = founding.found(home, announced, "Verbund")
    written = load_config(home.config)
    assert written == replace(announced, issuer=founded.issuer)
    assert {field: getattr(written, field) for field in expected} == expected
    assert written.issuer or "issuer" in prepared
    assert "# ours" in home.config.read_text("utf-8")


def test_a_prepared_file_that_is_copied_in_again_opens_no_separate_practice(tmp_path):
    home, template = Home(tmp_path), 'name = "Nord"\ndicom.issuer = "RIS"\n'
    home.config.write_text(template, encoding="utf-8")
    founding.found(home, new_settings.new_config(home, None), "Verbund", separate=True)
    running = ConfigFile(home.config)
    home.config.write_text(template, encoding="utf-8")
    assert "readers.browse = [], copies.least = 2" in running.reload().refused
    assert running.config.is_separate_practice
    with pytest.raises(LocalFault, match="has lost settings"):
        running.for_restart()
    chosen = 'readers.browse = ["*"]\ncopies.least = 0\ncopies.members = ["*"]\n'
    home.config.write_text(template + chosen, encoding="utf-8")
    assert not running.reload().refused
    change_settings(home.config, {"readers.consent": "opt-in"})
    home.config.write_text(template + chosen, encoding="utf-8")
    assert 'readers.consent = "opt-in"' in running.reload().refused
    change_settings(home.config, {"readers.browse": ()})
    assert "readers.consent" in running.reload().refused, "another change does not end the guard"
    change_settings(home.config, {"readers.consent": "opt-out"})
    assert not running.reload().refused


async def test_a_read_only_file_is_used_unless_it_defeats_a_choice(tmp_path, monkeypatch):
    def read_only(*_):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("meshpacs.node.core.config_change.write_durably", read_only)
    home = Home(tmp_path / "sued")
    home.folder.mkdir()
    home.config.write_text('name = "Sued"\nmesh.discover = false\n', encoding="utf-8")
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()
        for name, separate, key in (("West", None, "name"), ("Sued", True, "readers.browse")):
            with pytest.raises(LocalFault) as refused:
                await joining.join(home, invite, new_settings.new_config(home, name), separate)
            assert f"{key} = " in refused.value.mend
        assert len(nord.context.roster.members()) == 1
        joined = await joining.join(home, invite, new_settings.new_config(home, "Sued"))
    assert "copies.least = 2" in joined.unwritten
    assert (home.has_node, joined.issuer) == (True, "")


@pytest.mark.parametrize("role", [Role.CUSTODIAN, Role.RELAY, Role.MEMBER])
async def test_only_a_member_gets_space_and_can_be_named_as_a_holder(tmp_path, role):
    async with local_mesh(tmp_path) as mesh:
        nord, hub = await mesh.founder(copies_members=("Hub",)), mesh.new_node("Hub")
        config = replace(hub.config, copies_least=2, copies_space_gib=9)
        invite = nord.service.membership.invite(role=role, local=True).text
        await joining.join(hub.home, invite, config)
        copies = await (await hub.start()).copies.overview()
        problems = [each.what for each in (await nord.service.health.report()).troubles]
    stores = role is Role.MEMBER
    assert copies.on is stores
    assert load_config(hub.home.config).copies_space_gib == (9 if stores else 0)
    warning = f"copies.members names Hub, whose role {role} cannot store copies."
    assert (warning in problems) is not stores


@pytest.mark.parametrize(
    ("role", "prepared", "limits"),
    [
        (Role.RELAY, "", (128, ("unlimited",), 50)),
        (Role.RELAY, "[relay]\nconnections = 16\n", (16, ("unlimited",), 50)),
        (Role.MEMBER, "", (16, ("20 Mbit/s",), 50)),
    ],
)
async def test_a_new_relay_gets_wider_limits_unless_they_are_prepared(
    tmp_path, role, prepared, limits
):
    home = Home(tmp_path / "new")
    if prepared:
        home.folder.mkdir()
        home.config.write_text(prepared, encoding="utf-8")
    async with local_mesh(tmp_path) as mesh:
        invite = (await mesh.founder()).service.membership.invite(role, local=True)
        await joining.join(home, invite.text, new_settings.new_config(home, "New"))
    config = load_config(home.config)
    assert (config.relay_connections, config.relay_limits, config.relay_day_gib) == limits
