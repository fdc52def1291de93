"""Walks the forms of "Settings" and "Modalities"."""

import os
import shutil
import subprocess
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from playwright.sync_api import expect

from meshpacs.dicom.ae_registry import add_ae, read_ae_registry
from meshpacs.node.core.config_file import FIELDS, load_config
from meshpacs.node.core.home import Home
from meshpacs.web.tokens import TokenRole, add_token, read_tokens
from meshpacs.web.users import find_user, password_is_right
from meshpacs.web.viewer_package import ViewerFiles, add_viewer
from testbed.nodes import free_ports
from tests.dataset.small_files import instance
from tests.web.page.browser import PASSWORD
from tests.web.page.walk.steps import MARKS, REFUSED, walk
from tests.web.viewer_packages import npm_package

pytestmark = MARKS


@pytest.fixture
def home(clinics):
    return Home(clinics[0].home)


@pytest.fixture
def page(clinics, open_page):
    return open_page(clinics[0], "/settings", refusals=True)


def filling(view, action, fields=None, button="button", within="main"):
    """A `fill` for the form at `view` that is sent to `action`. True and False tick a box."""

    def fill(tab):
        tab.goto(view)
        form = tab.locator(f"{within} form[action='{action}']").last
        form.evaluate("form => form.closest('details')?.setAttribute('open', '')")
        for name, value in (fields or {}).items():
            field = form.locator(f"[name='{name}']")
            if isinstance(value, bool):
                field.set_checked(value)
            elif field.count() > 1:
                form.locator(f"[name='{name}'][value='{value}']").check()
            elif field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)
        return form.locator(button).first

    return fill


def setting(home, key):
    return getattr(load_config(home.config), FIELDS[key])


def test_a_token_is_made_and_shown_once(home, page):
    walk(page, "/settings/tokens", filling("/settings", "/settings/tokens", {"name": "ris"}))
    assert [token.name for token in read_tokens(home.tokens_file)] == ["ris"]
    expect(page.get_by_text("This page had a secret")).to_be_visible()


def test_an_older_tab_keeps_a_block(clinics, home, page):
    def block(tab):
        button = fill()(tab)
        tab.locator("[name^='readers.blocked']").check()
        return button

    fill = partial(filling, "/settings/readers", "/settings/readers")
    walk(page, "/settings/readers", block, second_tab=fill({"consent": "opt-in"}))
    assert len(setting(home, "readers.blocked")) == 1
    assert setting(home, "readers.consent") == "opt-in"
    clinics[0].run("config", "set", "readers.blocked=", "readers.consent=opt-out")


def test_a_conflict_is_shown_and_a_second_save_overrules_it(clinics, home, page):
    save = filling("/settings/clinic", "/settings/clinic", {"retention.years": "10"})(page)
    clinics[0].run("config", "set", "retention.years=30")
    save.click()
    expect(page.get_by_role("alert")).to_contain_text("Years is now: 30")
    assert setting(home, "retention.years") == 30
    save.click()
    expect(page.locator(".confirmation")).to_have_text("Saved.")
    assert setting(home, "retention.years") == 10


@pytest.mark.release
def test_both_tabs_change_their_settings(home, page):
    def tabs(name, own, other):
        fill = partial(filling, f"/settings/{name}", f"/settings/{name}")
        return {"fill": fill(own), "second_tab": fill(other)}

    typed = {"reports.letterhead": "North\nMain Street"}, {"priors.matching": True}
    walk(page, "/settings/clinic", **tabs("clinic", *typed))
    typed = {"title": "NORTH"}, {"mesh.advertise": "127.0.0.1:7117"}
    walk(page, "/settings/network", **tabs("network", *typed))
    typed = {"hl7.modality": "CT"}, {"hl7.accession_field": "OBR-2"}
    walk(page, "/settings/practice", **tabs("practice", *typed))
    typed = {"gdt.devices": "CT01"}, {"results.quiet_minutes": "7"}
    walk(page, "/settings/gdt", **tabs("gdt", *typed))
    typed = {"copies.most": "7"}, {"prefetch.days": "2"}
    walk(page, "/settings/replication", **tabs("replication", *typed))
    walk(page, "/settings/backup", **tabs("backup", {"sun": False}, {"sat": False}))
    typed = {"notify.from": "pacs@example.org"}, {"all_clinics": True}
    walk(page, "/settings/mail", **tabs("mail", *typed))
    # Its only other field would sign the first tab out.
    walk(page, "/settings/sessions", **tabs("sessions", {"web.idle_minutes": "45"}, {}))
    expected = {
        "reports.letterhead": ("North", "Main Street"), "priors.matching": True,
        "dicom.ae_titles": ("NORTH",), "mesh.advertise": ("127.0.0.1:7117",),
        "hl7.modality": "CT", "hl7.accession_field": "OBR-2", "gdt.devices": ("CT01",),
        "results.quiet_minutes": 7, "copies.most": 7, "prefetch.days": 2,
        "backup.days": ("mon", "tue", "wed", "thu", "fri"), "notify.from": "pacs@example.org",
        "notify.all_clinics": True, "web.idle_minutes": 45,
    }  # fmt: skip
    assert {key: setting(home, key) for key in expected} == expected


@pytest.mark.release
def test_a_user_is_added_changed_and_removed(home, page):
    def passwords(text):
        return {"password": text, "repeated": text}

    added = {"name": "ben", "role": "administrator", **passwords(PASSWORD)}
    walk(page, "/settings/users", filling("/settings", "/settings/users", added))
    row = partial(filling, "/settings", within="tr:has([value=ben])")
    change = partial(row, "/settings/users/change")
    new = "plum anchor violin mist"
    demote = change({"role": "viewer"})
    walk(page, "/settings/users/change", demote, second_tab=change(passwords(new)))
    ben = find_user(home.users_file, "ben")
    assert (ben.role, password_is_right(ben, new)) == ("viewer", True)
    remove = row("/settings/users/remove")
    walk(page, "/settings/users/remove", remove, second_tab=REFUSED, asks=True)
    assert find_user(home.users_file, "ben") is None


@pytest.mark.release
def test_a_token_is_removed(home, page):
    add_token(home.tokens_file, "old", TokenRole.VIEWER)
    remove = filling("/settings", "/settings/tokens/remove", within="tr:has([value=old])")
    walk(page, "/settings/tokens/remove", remove, second_tab=REFUSED, asks=True)
    assert "old" not in [token.name for token in read_tokens(home.tokens_file)]


@pytest.mark.release
def test_a_test_alert_is_sent_once(clinics, page):
    alerts = []

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self):
            alerts.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        typed = {"webhook": f"http://127.0.0.1:{server.server_port}/"}
        fill = filling("/settings/mail", "/settings/mail", typed, "[name=test]")
        walk(page, "/settings/mail", fill)
        server.shutdown()
    clinics[0].run("config", "set", "notify.webhook=")
    assert [b": test" in alert for alert in alerts] == [True]


@pytest.mark.release
def test_a_backup_is_started_and_its_key_is_typed_back(clinics, home, page, tmp_path):
    clinics[0].run("config", "set", f"backup.folder={tmp_path / 'disk'}")
    start = filling("/settings/backup", "/settings/backup/start")
    walk(page, "/settings/backup/start", start)
    show = filling("/settings/backup", "/settings/backup/key")
    walk(page, "/settings/backup/key", show)

    def written(tab):
        show(tab).click()
        return tab.get_by_role("button", name="I have written it down")

    def type_back(tab):
        written(tab).click()
        tab.get_by_label("Backup key").fill(home.s3_key.read_text())
        return tab.get_by_role("button", name="Check the key")

    walk(page, "/settings/backup/key", type_back)
    button = start(page)
    expect(page.get_by_text("the key is on paper")).to_be_visible()
    button.focus()
    clinics[0].run("config", "set", f"backup.folder={tmp_path / 'other'}")
    expect(page.get_by_text("the key is on paper")).to_be_hidden()
    expect(button).to_be_focused()
    clinics[0].run("config", "set", "backup.folder=")


def own_ae(node):
    """The AE title, host and port of a node."""
    return load_config(Home(node.home).config).ae_titles[0], "127.0.0.1", str(node.dicom_port)


@pytest.mark.release
def test_an_ae_is_added_tested_changed_and_removed(clinics, home, page):
    def local_ids():
        return [ae.local_ids for ae in read_ae_registry(home.ae_registry_file) if ae.host == host]

    title, _, port = own_ae(clinics[1])
    host = "localhost"  # another test lists this AE under its address
    typed = {"title": title, "host": host, "port": port, "searches": True, "no_local_ids": True}
    walk(page, "/machines", filling("/machines", "/machines", typed))
    row = partial(filling, "/machines", within=f"tr:has([value={host}])")
    walk(page, "/machines/check", row("/machines/check"))
    walk(page, "/machines/local-ids", row("/machines/local-ids"), second_tab=REFUSED, asks=True)
    walk(page, "/machines/change", row("/machines/change", {"store": False}), second_tab=REFUSED)
    assert local_ids() == [True]
    walk(page, "/machines/remove", row("/machines/remove"), second_tab=REFUSED, asks=True)
    assert local_ids() == []


@pytest.mark.release
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("echoscu"), reason="needs root, DCMTK")
def test_callers_appear_beside_the_focus_and_are_approved(clinics, home, page):
    def call(title):
        called, host, port = own_ae(clinics[0])
        command = ["echoscu", "-aet", title, "-aec", called, host, port]
        subprocess.run(command, user="nobody", check=False)  # the node's own account may do all

    def approving(title, button):
        return filling("/machines", "/machines/approve", {}, button, f"li:has([value={title}])")

    call("CT1")
    modality = approving("CT1", "[value*=store]")
    button = modality(page)
    button.focus()
    call("WS1")
    expect(page.get_by_text("WS1")).to_be_visible()
    expect(button).to_be_focused()
    walk(page, "/machines/approve", modality, second_tab=REFUSED)
    walk(page, "/machines/approve", approving("WS1", "[value*=find]"), second_tab=REFUSED)
    aes = {ae.title: ae.is_workstation for ae in read_ae_registry(home.ae_registry_file)}
    assert (aes["CT1"], aes["WS1"]) == (False, True)
    add_ae(home.ae_registry_file, "US1", "127.0.0.9:104")
    call("US1")
    moving = filling("/machines", "/machines/move", {}, within="li:has([value=US1])")
    walk(page, "/machines/move", moving, second_tab=REFUSED, asks=True)
    (moved,) = (ae for ae in read_ae_registry(home.ae_registry_file) if ae.title == "US1")
    assert moved.address == "127.0.0.1:104"


@pytest.mark.release
def test_a_migration_is_started_stopped_and_released(clinics, home, page, tmp_path):
    (tmp_path / "image").write_bytes(instance())
    clinics[1].import_files(tmp_path / "image")
    title, host, port = own_ae(clinics[1])
    add_ae(home.ae_registry_file, title, f"{host}:{port}")
    add_ae(Home(clinics[1].home).ae_registry_file, own_ae(clinics[0])[0], host)
    view = "/settings/migration"
    start = partial(filling, view, view)
    hours = start({"source": title, "hours": "mon-sun"})
    walk(page, "/settings/migration", start({"source": title, "follow": True}), second_tab=hours)
    walk(page, "/settings/migration", start(button="[value=verify]"))
    stop = filling(view, f"{view}/stop")
    button = stop(page)
    expect(page.locator("[name=follow]")).to_be_checked()
    expect(page.locator("[name=hours]")).not_to_be_empty()
    button.focus()
    clinics[0].run("migrate", "--stop")
    expect(page.get_by_role("heading", name="stopped")).to_be_visible()
    start()(page).click()
    page.locator(".confirmation").wait_for()
    page.locator("#unreleased").wait_for()
    walk(page, "/settings/migration/stop", stop, second_tab=REFUSED)
    release = filling(view, f"{view}/release")
    walk(page, "/settings/migration/release", release, second_tab=REFUSED, asks=True)
    page.goto(view)
    expect(page.locator("#unreleased")).to_have_count(0)


@pytest.mark.release
def test_a_wrong_viewer_is_refused_and_an_added_one_is_removed(home, page, tmp_path):
    """Playwright cannot repeat a request with a file; `test_full_viewer_in_chromium` sends one."""
    package = npm_package(tmp_path / "a.tgz")
    button = filling("/settings/viewer", "/settings/viewer")(page)
    page.get_by_label("The package").set_input_files(package)
    button.click()
    expect(page.locator(".form-message[role=alert]")).to_contain_text("Download version")
    add_viewer(home.viewer, package, untried=True)
    remove = filling("/settings/viewer", "/settings/viewer/remove")
    walk(page, "/settings/viewer/remove", remove, second_tab=REFUSED, asks=True)
    assert ViewerFiles(home.viewer).own is None


@pytest.mark.release
def test_a_restart_leads_back_to_its_form_also_at_another_port(clinics, page):
    page.goto("about:blank")
    page = page.context.new_page()  # its console may report the refused connections
    clinics[0].run("config", "set", "dicom.issuer=NEW")
    button = filling("/settings/clinic", "/settings/restart")(page)
    button.evaluate("button => { button.click(); button.click(); }")
    expect(page.locator(".confirmation")).to_have_text("The node has restarted.", timeout=120_000)
    assert page.url.endswith("/settings/clinic")
    (port,) = free_ports(1)
    filling("/settings/network", "/settings/network", {"web_port": str(port)})(page).click()
    page.get_by_role("button", name="Restart now").click()
    page.wait_for_url(f"http://127.0.0.1:{port}/settings/network")
