"""A configuration is accepted as a whole or refused with an explanation."""

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import fields

from meshpacs.archive.context import CorrectionPolicy
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.core.config import SETTINGS, Config
from meshpacs.node.core.config_checks import CHARSETS
from meshpacs.node.core.config_file import ConfigFile, default_toml, load_config, parse_config

GOOD = 'name = "Nord"\n'


@pytest.mark.parametrize(
    ("text", "what", "mend"),
    [
        ("", "the key name is missing", "name ="),
        ("name = 3", "name: expected text in quotes, got a whole number", "Clinic"),
        ('name = ""', "name must be 1 to 64", "other clinics"),
        ('name = "\\u0007"', "printable", "other clinics"),
        ('name = "North\\u00a0West"', "printable", "No-break spaces"),
        (f'name = "{"x" * 65}"', "name must be 1 to 64", "other clinics"),
        ("name = ", "is not TOML", "Correct"),
        (GOOD + "mesh = 1", "mesh is not a table", "[mesh]"),
        (GOOD + "[mesh]\nlisen = []", "the key mesh.lisen is not known", "mesh.listen?"),
        (GOOD + "zzz = 1", "the key zzz is not known", "Known keys: access.share"),
        (GOOD + '[mesh]\nlisten = "x:1"', "mesh.listen: expected a list in brackets", "[mesh]"),
        (GOOD + "[mesh]\nlisten = [7]", "mesh.listen[0]: expected text in quotes", "listen ="),
        (GOOD + "[mesh]\nlisten = []", "mesh.listen is empty", "listen ="),
        (GOOD + '[mesh]\nlisten = ["::1:7"]', "mesh.listen: '::1:7' needs brackets", "HOST:PORT"),
        (GOOD + f"[mesh]\nlisten = {['h:1'] * 9}", "mesh.listen has 9", "at most 8"),
        (GOOD + '[mesh]\nadvertise = ["h:0"]', "mesh.advertise: 'h:0' has a port", "HOST:PORT"),
        (GOOD + '[mesh]\nadvertise = ["0.0.0.0:1"]', "nobody can connect to 0.0.0.0:1", "reach"),
        (GOOD + '[http]\nlisten = "x"', "http.listen: 'x' has no port", "HOST:PORT"),
        (
            GOOD + '[web]\npublic_url = "pacs"',
            "'pacs' is not the address of a web site",
            "https://",
        ),
        (GOOD + '[web]\npublic_url = "https://p:x"', "not the address of a web site", "https://"),
        (GOOD + '[web]\npublic_url = "https://p/dicomweb/"', "address of DICOMweb", "Leave out"),
        (GOOD + '[web]\ntrusted_proxies = ["proxy"]', "not an IP address", "192.168.1.5"),
        (GOOD + '[web]\ncors_origins = ["https://v/ohif"]', "web site alone", "Leave out /ohif"),
        (GOOD + '[log]\nlevel = "loud"', "log.level: the value 'loud' is not one of debug", "log"),
        (GOOD + '[log]\nformat = "xml"', "log.format: the value 'xml' is not one of auto", "log"),
        (GOOD + '[archive]\ndefault_charset = "ISO_IR 101 "', "not known", "ISO_IR 101?"),
        (GOOD + '[archive]\ndefault_charset = "latin"', "'latin' is not known", "C.12.1.1.2"),
        (GOOD + "[dicom]\nae_titles = []", "0 titles", "1 to 8"),
        (GOOD + f"[dicom]\nae_titles = {list('ABCDEFGHI')}", "9 titles", "1 to 8"),
        (GOOD + '[dicom]\nae_titles = ["TITLE_TOO_LONG_17"]', "not an AE title", "16"),
        (GOOD + '[dicom]\nae_titles = ["A "]', "not an AE title", "16"),
        (GOOD + "[dicom]\nae_titles = ['A\\B']", "not an AE title", "16"),
        (GOOD + '[dicom]\nprivate_classes = ["private"]', "not a UID", "private_classes ="),
        (GOOD + '[dicom]\nprivate_classes = ["1"]', "not a UID", "private_classes ="),
        (GOOD + f"[dicom]\nprivate_classes = {[f'1.{n}' for n in range(257)]}", "257", "256"),
        (GOOD + "[copies]\nleast = -1", "copies.least is -1", "0 to"),
        (GOOD + "[copies]\nspace_gib = -1", "copies.space_gib is -1", "0 to"),
        (GOOD + "[copies]\nmost = 1", "copies.most is 1, and copies.least is 2", "Raise"),
        (GOOD + '[archive]\ncorrections = "yes"', "is not one of newer, first, ask", "newer"),
        (GOOD + '[copies]\nleast = "two"', "copies.least: expected a whole number", "least = 2"),
        (
            GOOD + '[copies]\nlimits = ["mon-fry 2 Mbit/s"]',
            "copies.limits: 'fry' is not a day",
            "mon-fri",
        ),
        (GOOD + f"[copies]\nmembers = {['x'] * 10_001}", "copies.members has 10001", "all members"),
        *(
            (GOOD + f'[dicom]\nissuer = "{issuer}"', "not an Issuer of Patient ID", "64")
            for issuer in ("A*", "B?", "C\\\\D", "E\\n", "F" * 65)
        ),
        (GOOD + '[sharing]\nturn = ["turn:x"]', "needs sharing.turn_secret", "static-auth-secret"),
    ],
)
def test_invalid_configurations_are_refused_with_file_key_and_expected_value(text, what, mend):
    with pytest.raises(LocalFault) as refused:
        parse_config(text, "a/config.toml")
    assert refused.value.what.startswith("a/config.toml")
    assert what in refused.value.what
    assert mend in refused.value.mend


@pytest.mark.expensive
@given(
    name=st.text(min_size=1, max_size=64).filter(lambda t: t.isprintable() and bool(t.strip())),
    charset=st.sampled_from(CHARSETS),
    level=st.sampled_from(["debug", "info", "warning", "error"]),
    listen=st.lists(st.sampled_from(["127.0.0.1:1", "[::]:2", "clinic:3"]), min_size=1, max_size=8),
)
def test_a_written_file_is_read_back_the_same(name, charset, level, listen):
    config = Config(
        name=name,
        mesh_listen=tuple(listen),
        default_charset=charset,
        log_level=level,
    )
    assert parse_config(default_toml(config), "file") == replace(config, name=name.strip())


def test_the_name_is_trimmed():
    assert parse_config('name = " north "', "config.toml").name == "north"


def test_copies_are_off_unless_the_file_has_their_table():
    assert parse_config(GOOD, "f").copies_least == 0
    on = parse_config(GOOD + "[copies]", "f")
    assert (on.copies_least, on.copies_most) == (2, 4)
    more = parse_config(GOOD + "[copies]\nleast = 7", "f")
    assert (more.copies_least, more.copies_most) == (7, 7)


def test_every_key_of_the_file_takes_effect():
    changed = Config(
        name="Nord",
        mesh_listen=("127.0.0.1:1",),
        advertise=("nord.example.org:7117",),
        map_port=False,
        map_advertised_port=True,
        hole_punching=False,
        discover=False,
        http_listen="127.0.0.1:2",
        web_listen="127.0.0.1:5",
        web_public_url="https://pacs.example.org/archive",
        web_trusted_proxies=("192.168.1.0/24",),
        web_cors_origins=("https://viewer.example.org",),
        hl7_listen=("127.0.0.1:6",),
        hl7_tls_listen=("127.0.0.1:7",),
        hl7_hosts=("192.168.1.10",),
        hl7_charset="8859/2",
        hl7_modality="US",
        hl7_accession_field="OBR-3",
        backup_folder="/media/disk",
        backup_days=("fri",),
        backup_time="18:30",
        reports_letterhead=("Clinic North", "1 Main Street"),
        retention_years=10,
        retention_birthday=28,
        health_share=("founders",),
        notify_mail=("technician@example.org",),
        notify_smtp="smtps://mail.example.org",
        notify_from="meshpacs@example.org",
        notify_webhook="https://chat.example.org/x",
        notify_format="ntfy",
        notify_all_clinics=True,
        notify_ca="/etc/ssl/clinic-ca.pem",
        images="/mnt/images",
        s3="s3://north",
        s3_region="eu-central-1",
        s3_cache_gib=0.5,
        s3_backup=False,
        dicom_listen=("127.0.0.1:3",),
        dicom_tls_listen=("127.0.0.1:4",),
        ae_titles=("NORD",),
        private_classes=("1.2.3",),
        worklist="/srv/worklist",
        issuer="NORD",
        shared_for=("Ost",),
        default_charset="ISO_IR 144",
        keep_free_mib=77,
        delete_until_free_gb=200.0,
        ca="/etc/ssl/clinic-ca.pem",
        check_days=30,
        corrections=CorrectionPolicy.ASK,
        search_text=False,
        commit_copies=2,
        web_idle_minutes=5,
        web_second_factor=True,
        copies_least=3,
        copies_most=5,
        copies_moves=False,
        copies_policy="own_policy:Generous",
        copies_space_gib=10,
        copies_cache_gib=2.5,
        copies_members=("Ost",),
        copies_limits=("sat 2 Mbit/s",),
        relay_connections=3,
        relay_day_gib=4,
        relay_limits=("sun 2 Mbit/s",),
        access_share=("Ost",),
        readers_consent="opt-in",
        readers_browse=("Ost",),
        readers_names_per_day=7,
        backup_encrypt=False,
        backup_copied=True,
        readers_patients_per_hour=8,
        readers_blocked=("West",),
        research_count_for=("Lab",),
        research_count_epsilon=0.2,
        research_count_budget=2.0,
        prefetch_enabled=True,
        prefetch_priors=5,
        prefetch_days=1,
        priors_matching=True,
        access_syslog="syslog.example.org:6514",
        access_syslog_ca="ca.pem",
        hl7_send_to="ris.example.org:2576",
        hl7_send_tls=True,
        hl7_send_ca="ca.pem",
        gdt_folder="/srv/gdt",
        gdt_results_folder="/srv/results",
        gdt_devices=("SONO=US",),
        results_quiet_minutes=0.5,
        sharing_meeting_place="https://images.example.org",
        sharing_through="Ost",
        sharing_turn=("turn:turn.example.org:3478?transport=tcp",),
        sharing_turn_secret="secret",
        log_level="debug",
        log_format="json",
    )
    assert not [f.name for f in fields(Config) if getattr(changed, f.name) == f.default]
    assert parse_config(default_toml(changed), "file") == changed


def test_every_field_has_a_setting():
    assert set(SETTINGS) == {field.name for field in fields(Config)}


def test_the_written_file_contains_every_key_and_says_which_need_a_restart():
    text = default_toml(Config("Nord"))
    for setting in SETTINGS.values():
        assert f"\n{setting.name} = " in text or setting.only_if_set, setting.key
    restarts = text.replace("\n# ", " ").count("Takes effect at the next start.")
    assert restarts == sum(setting.restart for setting in SETTINGS.values())


def test_the_examples_are_valid_values():
    parse_config("\n".join(f"{each.key} = {each.example}" for each in SETTINGS.values()), "f")


def test_flags_override_the_file_and_are_checked_too():
    config = parse_config(GOOD, "f", {"http_listen": "[::1]:9"})
    assert config.http_listen == "[::1]:9"
    with pytest.raises(LocalFault, match=r"the command line: http\.listen"):
        parse_config(GOOD, "f", {"http_listen": "nine"})


def test_a_missing_or_unreadable_file_is_named(tmp_path):
    file = tmp_path / "config.toml"
    with pytest.raises(LocalFault, match=r"config\.toml does not exist"):
        load_config(file)
    file.write_bytes(b"\xff")
    with pytest.raises(LocalFault, match="not in UTF-8"):
        load_config(file)
    file.unlink()
    file.mkdir()
    with pytest.raises(LocalFault, match="cannot be read"):
        load_config(file)


def rewrite(file, text):
    """Write, and make the change visible even to a file system with coarse times."""
    before = file.stat().st_mtime_ns
    file.write_text(text, encoding="utf-8")
    os.utime(file, ns=(before, before + 1_000_000_000))


def name_of(config):
    return config.config.name


def touched(config):
    return config.touched


def test_a_changed_file_replaces_all_values_or_is_refused_with_the_reason(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(GOOD, encoding="utf-8")
    config = ConfigFile(file)
    first = config.view
    assert not touched(config)
    assert (first.refused, first.waits_for_restart) == ("", ())

    rewrite(file, 'name = "Ost"\n[log]\nlevel = "shout"\n')
    assert touched(config)
    view = config.reload()
    assert "log.level" in view.refused
    assert view.mend
    assert name_of(config) == "Nord"
    assert view.in_force_since_us == first.in_force_since_us

    rewrite(file, 'name = "Ost"\n[http]\nlisten = "127.0.0.1:9"\n')
    view = config.reload()
    assert name_of(config) == "Ost"
    assert view.refused == ""
    assert view.waits_for_restart == ("http.listen",)
    assert view.in_force_since_us >= first.in_force_since_us

    file.unlink()
    assert touched(config)
    assert "does not exist" in config.reload().refused
    assert name_of(config) == "Ost"


def test_a_node_can_have_no_dicom_listener_and_several_titles():
    text = 'name = "Nord"\n[dicom]\nlisten = []\nae_titles = ["NORD", "OLD PACS"]\n'
    text += 'private_classes = ["1.2.3"]\nissuer = "NORD"\n'
    config = parse_config(text, "f")
    assert (config.dicom_listen, config.ae_titles) == ((), ("NORD", "OLD PACS"))
    assert parse_config(default_toml(config), "f") == config


def test_a_file_with_unchanged_values_keeps_its_time(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(GOOD, encoding="utf-8")
    config = ConfigFile(file, {"log_level": "error"})
    since = config.view.in_force_since_us
    rewrite(file, GOOD + "\n")
    assert config.reload().in_force_since_us == since
    assert config.config.log_level == "error"


def test_options_that_differ_from_the_file_are_named(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    file.write_text('name = "North"\ndicom.listen = ["0.0.0.0:104"]\n')
    flags = {"dicom_listen": ("0.0.0.0:104",), "mesh_listen": ("0.0.0.0:7117",)}
    assert ConfigFile(file, flags).overridden == ("mesh.listen",)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_file_may_be_saved_by_editors_of_windows(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "config.toml"
    file.write_bytes('name = "Süd"\r\n[dicom]\r\nae_titles = ["SUED"]\r\n'.encode(encoding))
    assert load_config(file) == Config("Süd", ae_titles=("SUED",))


def test_the_usual_mistakes_are_explained(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    for text, mend in (
        ("name = “Süd”", "straight quotation marks"),
        ("name = North", "Write text in"),
    ):
        file.write_text(text, encoding="utf-8")
        with pytest.raises(LocalFault, match=mend):
            load_config(file)


@pytest.mark.parametrize(
    ("line", "gib"), [("", float("inf")), ("cache_gib = 0", 0), ("cache_gib = 0.5", 0.5)]
)
def test_the_cache_has_a_limit_only_if_the_file_sets_one(line, gib):
    config = parse_config(f"{GOOD}[copies]\n{line}", "f")
    assert config.copies_cache_gib == gib
    assert parse_config(default_toml(config), "f") == config


@pytest.mark.parametrize("value", ["-1", "nan", "1e9", '"big"'])
def test_a_wrong_size_of_the_cache_is_refused(value):
    with pytest.raises(LocalFault, match=r"copies\.cache_gib"):
        parse_config(f"{GOOD}[copies]\ncache_gib = {value}", "f")
