"""Settings are changed in the file as a careful administrator would do it."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId, short
from meshpacs.node.core.config import SETTINGS, Config
from meshpacs.node.core.config_change import change_settings, remove_setting, typed_value
from meshpacs.node.core.config_file import default_toml, load_config
from meshpacs.node.core.pending_changes import pending_changes

WRITTEN = """\
# Ask Eva before a change.
name = "North # 1"  # as on the letterhead
dicom.worklist = "list"

[notify]  # since May
mail = [
  "a@example.org",  # on leave
  "b@example.org",
]  # both read it
"from" = 'a@example.org'

# The end.
"""


@pytest.fixture
def file(tmp_path):
    (tmp_path / "config.toml").write_text(WRITTEN, encoding="utf-8")
    return tmp_path / "config.toml"


def test_only_the_values_change_and_every_comment_stays(file):
    values = {"name": 'Süd "2"', "notify.mail": ("c@example.org",), "notify.from": "a@example.org"}
    assert change_settings(file, values) == ("name", "notify.mail")
    assert file.read_text(encoding="utf-8").splitlines() == [
        "# Ask Eva before a change.",
        'name = "Süd \\"2\\""  # as on the letterhead',
        *WRITTEN.splitlines()[2:5],
        "# on leave",
        'mail = ["c@example.org"]  # both read it',
        *WRITTEN.splitlines()[-3:],
    ]


def test_missing_keys_are_added_to_their_tables_and_change_no_other_setting(file):
    before = load_config(file)
    values = {"dicom.issuer": "N", "notify.smtp": "smtp://mail", "copies.space_gib": 5}
    change_settings(file, values)
    after = load_config(file)
    changed = {s.key for f, s in SETTINGS.items() if getattr(before, f) != getattr(after, f)}
    assert changed == values.keys()
    assert "# GiB for other clinics' studies." in file.read_text(encoding="utf-8")


@pytest.mark.parametrize("setting", SETTINGS.values(), ids=lambda setting: setting.key)
def test_the_example_of_each_setting_can_be_typed(file, setting):
    config = Config("North", copies_least=2, sharing_turn_secret="x", gdt_devices=("CT1",))
    file.write_text(default_toml(config), encoding="utf-8")
    lines = len(file.read_text(encoding="utf-8").splitlines())
    value = typed_value(setting.key, setting.example.strip('"'))
    change_settings(file, {setting.key: value}, may_set_policy=True)
    text = file.read_text(encoding="utf-8")
    assert f"\n{setting.name} = {setting.example}\n" in text
    assert len(text.splitlines()) == lines or setting.only_if_set


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"name": "South", "copies.least": -1}, "copies.least is -1"),
        ({"dicom.isuer": "N"}, "Did you mean dicom.issuer"),
        ({"backup.folder": "/a\n[log]"}, "control character"),
        ({"backup.time": "25:00"}, "not a time of day"),
        ({"backup.days": ("mondey",)}, "is not a day"),
        ({"backup.folder": "disk"}, "not an absolute path"),
    ],
)
def test_an_invalid_change_writes_nothing(file, values, error):
    with pytest.raises(LocalFault, match=error):
        change_settings(file, values)
    assert file.read_text(encoding="utf-8") == WRITTEN
    assert pending_changes(file.parent) == ()


@pytest.mark.parametrize(
    ("key", "remedy"),
    [
        ("copies.least", "Use a whole number, such as 2."),
        ("copies.moves", "Example: `[copies] moves = "),
    ],
)
def test_a_value_of_the_wrong_type_gets_an_example(key, remedy):
    with pytest.raises(LocalFault) as refused:
        typed_value(key, "two")
    assert refused.value.mend.startswith(remedy)


def test_a_table_in_braces_is_changed_and_keeps_its_comments(file):
    file.write_text('name = "North"\nlog = { level = "info" }  # ours\n', encoding="utf-8")
    change_settings(file, {"log.format": "json", "log.level": "debug"})
    assert load_config(file) == Config("North", log_format="json", log_level="debug")
    assert file.read_text(encoding="utf-8").endswith("}  # ours\n")


def test_a_value_in_place_of_a_table_is_refused(file):
    file.write_text('name = "North"\nlog = 5\n', encoding="utf-8")
    with pytest.raises(LocalFault, match="log"):
        change_settings(file, {"log.format": "json"})


def test_a_new_key_stands_above_the_comment_of_the_next_table(file):
    end = "\n# Eva reads these.\n[notify]\n"
    file.write_text(f'name = "North"\n[log]\nlevel = "info"\n{end}', encoding="utf-8")
    change_settings(file, {"log.format": "json"})
    assert file.read_text(encoding="utf-8").endswith(f'\nformat = "json"\n{end}')


def test_the_names_of_clinics_follow_their_ids_and_displace_no_comment(file):
    south, east = NodeId(b"s" * 32), NodeId(b"e" * 32)
    file.write_text('name = "North"\n[copies]\nmembers = []  # ask Eva\n', encoding="utf-8")
    for node in (south, east):
        values = {"copies.members": (node.hex(),)}
        change_settings(file, values, clinics={south: "South", east: "East"})
    assert file.read_text(encoding="utf-8").splitlines()[2:] == [
        "# ask Eva",
        f'members = ["{east.hex()}"]  # ids of East ({short(east)})',
    ]


@pytest.mark.parametrize(
    "written",
    ["[backup]\nencrypt = false\n", "backup.encrypt = false\n", "backup = { encrypt = false }\n"],
)
def test_a_key_is_removed_however_it_is_written(file, written):
    file.write_text(f'# Ours.\nname = "North"\n{written}\n# Why.\n[log]\n', encoding="utf-8")
    remove_setting(file, "backup.encrypt", "# Old.\n")
    text = file.read_text(encoding="utf-8")
    assert "encrypt" not in text
    assert ("# Ours." in text, "# Why." in text, load_config(file)) == (True, True, Config("North"))


def test_a_mistake_in_a_file_from_windows_can_be_corrected(file):
    file.write_bytes('name = "Süd"\r\n[log]\r\nlevel = "loud"'.encode("utf-16"))
    change_settings(file, {"log.level": "info"})
    assert load_config(file) == Config("Süd")


@pytest.mark.parametrize("user", ["eva", "eva@example.org"])
@pytest.mark.parametrize("password", ["secret", "se:cr@et"])
def test_a_change_is_audited_without_its_password(file, user, password):
    change_settings(file, {"notify.smtp": f"smtps://{user}:{password}@mail:465"})
    (change,) = pending_changes(file.parent)
    assert change.detail == f'setting notify.smtp = "smtps://{user}:***@mail:465"'


def test_a_gdt_folder_is_set_only_with_the_devices_whose_requests_the_node_takes(file, tmp_path):
    folder = {"gdt.folder": str(tmp_path)}
    with pytest.raises(LocalFault, match="No GDT device"):
        change_settings(file, folder)
    change_settings(file, folder | {"gdt.devices": ("SONO=US",)})
    with pytest.raises(LocalFault, match="No GDT device"):
        change_settings(file, {"gdt.devices": ()})
    change_settings(file, {"gdt.folder": "", "gdt.devices": ()})
