"""A script can set up a node, and run again: the examples of docs/unattended.md."""

import os
import re
import shutil
import stat
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pydicom
import pytest
import trio

from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.nodes import NodeProcess, ending, free_ports
from tests.cli.installed_program import ANYWHERE, meshpacs, up
from tests.waiting import until

PAGE = (Path(__file__).parents[3] / "docs" / "unattended.md").read_text(encoding="utf-8")
EXAMPLES = dict(re.findall(r"^```(\w+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
PASSWORD = "harbour violet ladder seven"
CT = Path(pydicom.__file__).parent / "data" / "test_files" / "CT_small.dcm"
INIT = ("init", "--name", "North", *ANYWHERE)


def prepared(folder):
    """A clinic with the page's files, for free ports on loopback."""
    folder.mkdir()
    mesh, dicom, http, web = (f"127.0.0.1:{port}" for port in free_ports(4))
    config = re.sub(r"[\w.]+:7117", mesh, EXAMPLES["toml"]).replace("0.0.0.0:11112", dicom)
    config = config.replace("[mesh]", "[mesh]\ndiscover = false\nmap_port = false")
    config += f'[http]\nlisten = "{http}"\n[web]\nlisten = "{web}"\n'
    files = {
        "config.toml": config.replace("South", folder.name),
        "start.sh": EXAMPLES["sh"],
        "client.py": EXAMPLES["python"].replace("127.0.0.1:8117", web),
        "password": PASSWORD,
    }
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
    return NodeProcess(folder.name, folder / "home", log_file=folder / "log")


def on_terminal(home, typed, *arguments):
    """The standard output of a command whose questions get these answers."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, typed.encode())
        command = [Path(sys.executable).with_name("meshpacs"), "--home", home, *arguments]
        return subprocess.check_output(command, stdin=terminal, stderr=terminal, text=True)
    finally:
        os.close(keyboard)
        os.close(terminal)


@contextmanager
def started(node, *arguments):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "MESHPACS_HOME": str(node.home), "NOTIFY_SOCKET": ""}
    line = ["sh", node.home.parent / "start.sh", *arguments]
    with ending([node]), node.log.open("w") as log:
        node.process = subprocess.Popen(line, stdout=log, stderr=log, env=environment)

        def is_ready():
            output = node.log.read_text("utf-8")
            assert node.process.poll() is None, output
            return "\nready " in output

        trio.run(until, is_ready)
        yield


@pytest.mark.expensive
@pytest.mark.live
@pytest.mark.timeout(300)
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_the_start_script_run_twice_gives_one_node_with_copies(tmp_path, monkeypatch):
    north, south = prepared(tmp_path / "North"), prepared(tmp_path / "South")
    monkeypatch.chdir(south.home.parent)
    with started(north, "founder"):
        Path("invite").write_text(meshpacs(north.home, "invite", "--local").out, encoding="utf-8")
        with started(south):
            pass
    names = ("identity.key", "config.toml", "scripts.token", "users.json")
    files = [node.home / name for node in (north, south) for name in names]
    before = [file.read_bytes() for file in files]
    meshpacs(north.home, "token", "remove", "scripts")
    logs = north.log.read_text("utf-8") + south.log.read_text("utf-8")
    assert PASSWORD not in logs
    for secret in (north.home / "recovery-key.txt", south.home / "scripts.token"):
        assert secret.read_text("utf-8").strip() not in logs
        assert stat.S_IMODE(secret.stat().st_mode) == 0o600

    image = pydicom.dcmread(CT)
    image.PatientID = "4711"
    image.save_as("image.dcm")
    Path("password").write_bytes(b"")
    with started(north, "founder"), started(south):
        assert [file.read_bytes() for file in files] == before  # so no new token, either
        assert [peer["name"] for peer in north.client().get("/v1/peers")["peers"]] == ["South"]
        shutil.copy(south.home / "scripts.token", ".")
        subprocess.run([sys.executable, "client.py"], check=True, timeout=60)
        assert pydicom.dcmread(f"{image.SOPInstanceUID}.dcm").PixelData == image.PixelData
        trio.run(until, lambda: north.client().get("/v1/copies")["held"] == 1)

        other = tmp_path / "other"
        meshpacs(other, *INIT)
        refused = meshpacs(other, "join", Path("invite").read_text("utf-8"), "--if-missing")
        assert (refused.code, "another mesh" in refused.err) == (2, True)


@pytest.mark.expensive
@pytest.mark.live
@pytest.mark.timeout(300)
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_a_scripted_node_returns_from_its_backup_and_its_key_file(tmp_path, monkeypatch):
    north, disk, key_file = prepared(tmp_path / "North"), tmp_path / "disk", tmp_path / "key"
    with (north.home.parent / "config.toml").open("a", encoding="utf-8") as config:
        config.write(f'[backup]\nfolder = "{disk}"\ndays = []\n')
    monkeypatch.setenv("BACKUP_KEY_FILE", str(key_file))
    with started(north, "founder"):
        meshpacs(north.home, "import", str(CT))
        done = meshpacs(north.home, "backup", str(disk), "--json").json
    assert (done["encrypted"], done["needs_paper"], done["images"]) == (True, False, 1)
    assert key_file.read_text("utf-8").strip() not in north.log.read_text("utf-8")
    names = ("identity.key", "founder.key", "config.toml", "scripts.token", "users.json")
    before = [(north.home / name).read_bytes() for name in names]

    shutil.rmtree(north.home)
    with key_file.open(encoding="utf-8") as key:
        monkeypatch.setattr(sys, "stdin", key)
        assert meshpacs(north.home, "restore", str(disk)).code == 0
    with started(north, "founder"):
        assert [(north.home / name).read_bytes() for name in names] == before
    (image,) = north.home.glob("archive/blobs/*/*.dcm")
    assert pydicom.dcmread(image).PixelData == pydicom.dcmread(CT).PixelData


def test_an_existing_node_is_reported_as_it_is(tmp_path):
    first = meshpacs(tmp_path, *INIT, "--if-missing", "--json").json
    assert first.pop("recovery_key")
    assert first["created"]
    for command in (["init"], ["join", ""]):
        again = meshpacs(tmp_path, *command, "--name", "Other", "--if-missing", "--json")
        assert (again.code, again.json) == (0, first | {"created": False})


def test_an_existing_token_keeps_its_role(tmp_path):
    meshpacs(tmp_path, *INIT)
    meshpacs(tmp_path, "token", "add", "ris")
    again = meshpacs(tmp_path, "token", "add", "ris", "--role", "staff", "--if-missing", "--json")
    assert again.json == {"name": "ris", "role": "viewer", "created": False}


def test_a_mesh_is_founded_only_once_its_recovery_key_is_in_a_new_file(tmp_path):
    home, taken, new = Home(tmp_path / "home"), tmp_path / "taken", tmp_path / "new"
    taken.write_bytes(b"another key")
    home.folder.mkdir()
    home.config.touch()
    for file in (tmp_path / "absent" / "key", taken):
        assert meshpacs(home.folder, *INIT, "--recovery-key-to", str(file)).code == 2
        assert not home.has_node
        assert not home.founder_key.exists()
    assert taken.read_bytes() == b"another key"
    done = meshpacs(home.folder, *INIT, "--recovery-key-to", str(new), "--json")
    key = read_stored_identity(home).founder.paper()
    assert new.read_text("utf-8") == f"{key}\n"
    assert key not in done.out + done.err
    assert done.json["issuer"] == f"NORTH-{done.json['node'][:8].upper()}"


def test_the_name_may_be_prepared_and_a_replaced_value_is_named(tmp_path):
    assert "--name" in meshpacs(tmp_path, "init", *ANYWHERE).err
    Home(tmp_path).config.write_text('name = "West"\ncopies.least = 3\n', encoding="utf-8")
    done = meshpacs(tmp_path, "init", *ANYWHERE)
    assert "West has founded the mesh West." in done.out
    assert "have changed copies.least in" in done.err


@pytest.mark.expensive
@pytest.mark.live
def test_a_relay_joins_through_a_tunnel_and_join_tells_an_existing_node_of_it(tmp_path):
    north, south, relay = (tmp_path / name for name in ("north", "south", "relay"))
    meshpacs(north, *INIT)
    with up(north):
        first = meshpacs(north, "invite", "--local", "--json").json["text"]
        meshpacs(south, "join", first, "--name", "South", *ANYWHERE)
        invite = meshpacs(north, "invite", "--local", "--role", "relay", "--json").json
        tunnel = ("--mesh-listen", invite["addresses"][0], *ANYWHERE[2:])
        joined = meshpacs(relay, "join", invite["text"], "--name", "Relay", *tunnel)
        assert (joined.code, joined.err) == (0, "")
        assert "Close the SSH tunnel" in joined.out

        again = ("join", meshpacs(north, "invite", "--local", "--json").json["text"])
        for options in (["--name", "Other"], ["--separate-practices"], ["--copies", "3"]):
            refused = meshpacs(south, *again, *options)
            assert (refused.code, "does not change its" in refused.err) == (2, True)
        assert "New members: Relay." in meshpacs(south, *again, "--name", "South", *ANYWHERE).out
        with up(south):
            update = meshpacs(south, *again, "--json").json
        assert (update["created"], update["members"], update["new_members"]) == (False, 3, [])


@pytest.mark.expensive
@pytest.mark.live
def test_restore_and_revoke_give_no_advice_about_a_relays_studies(tmp_path):
    north, relay, backup = (tmp_path / name for name in ("north", "relay", "backup"))
    meshpacs(north, *INIT)
    with up(north):
        invite = meshpacs(north, "invite", "--local", "--role", "relay", "--json").json["text"]
        meshpacs(relay, "join", invite, "--name", "Relay", *ANYWHERE)
        with up(relay):
            meshpacs(relay, "backup", str(backup), "--plain")
        assert meshpacs(north, "revoke", "Relay", "--yes").out.endswith("no longer a member.\n")
    restored = meshpacs(tmp_path / "new", "restore", str(backup))
    assert "starts the relay" in restored.out
    assert "modalities" not in restored.out


@pytest.mark.expensive
@pytest.mark.live
def test_an_import_under_a_members_name_names_its_issuer(tmp_path):
    north, south = (tmp_path / name for name in ("north", "south"))
    meshpacs(north, *INIT, "--issuer", "N-1")
    with up(north):
        invite = meshpacs(north, "invite", "--local", "--json").json["text"]
        meshpacs(south, "join", invite, "--name", "South", *ANYWHERE)
    imported = meshpacs(south, "import", str(CT), "--issuer", "north")
    assert (imported.code, "use --issuer N-1." in imported.err) == (0, True)
    with up(south):
        assert "use --issuer N-1." in meshpacs(south, "import", str(CT), "--issuer", "North").err
    assert "The member" not in meshpacs(south, "import", str(CT), "--issuer", "N-1").err


@pytest.mark.live
@pytest.mark.expensive
def test_invite_and_join_say_who_reads_and_only_a_terminal_is_asked_for_holders(tmp_path):
    north, south, west = (tmp_path / name for name in ("north", "south", "west"))
    options = (*ANYWHERE, "--copies", "2")
    meshpacs(north, "init", "--name", "North", *options)
    with up(north):
        assert "will read all studies and searches" in meshpacs(north, "invite", "--local").err
        assert "copies.members=" in meshpacs(north, "config", "set", "readers.browse=").out
        assert meshpacs(north, "config", "set", "copies.members=*").code == 2
        invited = meshpacs(north, "invite", "--local")
        assert "will read only the patients whom it looks up" in invited.err

        join = ("join", invited.out.strip(), "--name", "South", *options)
        assert "cannot go to all members" in meshpacs(south, *join, "--holders", "*").err
        joined = meshpacs(south, *join)
        assert "read only the patients whom they look up" in joined.out
        assert "No copies are made until you choose" in joined.out
        assert load_config(Home(south).config).copies_members == ()

        invite = meshpacs(north, "invite", "--local").out.strip()
        said = on_terminal(west, "*\nNort\nnorth\n", "join", invite, "--name", "West", *options)
    assert "Copies go only to: North." in said


@pytest.mark.live
@pytest.mark.expensive
def test_on_a_terminal_neither_init_nor_join_assumes_one_organisation(tmp_path):
    north, south, west = (tmp_path / name for name in ("north", "south", "west"))
    assert "Separate practices:" in on_terminal(west, "\nseparate\n", *INIT)
    assert "One organisation:" in on_terminal(north, "one\n", *INIT)
    with up(north):
        invite = meshpacs(north, "invite", "--local").out.strip()
        on_terminal(south, "\nseparate\n\n", "join", invite, "--name", "South", *ANYWHERE)
    assert load_config(Home(south).config).is_separate_practice
