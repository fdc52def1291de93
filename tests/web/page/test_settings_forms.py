"""Administrators change settings in forms, and approve callers."""

import html
import re
from unittest.mock import Mock

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.structs import replace
from meshpacs.dicom import x509_certificates
from meshpacs.dicom.access_control import AccessControl
from meshpacs.dicom.ae_registry import AeRegistry, add_ae, read_ae_registry
from meshpacs.dicom.protocol.pdu import APPLICATION_CONTEXT
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.node.core.config import SETTINGS
from meshpacs.node.core.config_file import FIELDS, load_config
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.operation.health import notifier
from meshpacs.typed.weekly_hours import WEEKDAYS
from meshpacs.web.page.settings import settings_forms
from meshpacs.web.page.texts import texts_in
from meshpacs.web.users import UserRole, change_user
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

HTML = '<img src=x onerror="a">'
FORMS = ("clinic", "network", "readers", "replication", "backup", "mail")


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        browser = Browser(north.service, north.home.folder)
        browser.home, browser.mesh, browser.north = north.home, mesh, north
        await browser.sign_in()
        yield browser


async def save(browser, form, changes, **headers):
    """Send a form as a browser does, with the shown values and these changes."""
    page = (await browser.get(f"/settings/{form}")).body.decode()
    page = page[page.index(f'action="/settings/{form}"') : page.index("<footer>")]
    fields = dict(re.findall(r'<input id="\S+" name="(\S+)" type="\w+" value="([^"]*)"', page))
    fields |= re.findall(r'<textarea id="\S+" name="(\S+)"[^>]*>([^<]*)', page)
    fields |= re.findall(r'name="(\S+)" type="radio" value="(\w+)" checked', page)
    fields |= dict.fromkeys(re.findall(r'name="(\S+)" type="checkbox" checked', page), "on")
    fields |= re.findall(r'<select id="\S+" name="(\S+)".*?value="(\w+)" selected', page)
    fields = {name: html.unescape(text) for name, text in fields.items()} | changes
    sent = {name: text for name, text in fields.items() if text is not None}
    return await browser.post(f"/settings/{form}", sent, **headers)


async def test_readers_are_chosen_and_an_entry_of_no_member_stays_until_it_is_unticked(browser):
    async def saved(changes):
        assert (await save(browser, "readers", changes)).status == 303
        config = load_config(browser.home.config)
        return config.readers_browse, config.readers_blocked

    south = (await browser.mesh.member("Süd", browser.north)).context.node.hex()
    await browser.north.service.change_settings({"readers.blocked": ("süd", "West")})
    assert await saved({"browse": "chosen"}) == ((), ("süd", "West"))
    changes = {f"readers.browse:{south}": "on", f"readers.blocked:{south}": None}
    assert await saved(changes) == ((south,), ("West",))
    refused = await save(browser, "readers", {"readers.blocked:Ost": "on"})
    assert f"Süd ({south[:8]})" in refused.body.decode()
    assert await saved({"browse": "all", "readers.blocked:West": None}) == (("*",), ())


async def test_a_holder_that_has_left_is_shown_by_name_and_can_be_removed(browser):
    south = (await browser.mesh.member("Süd", browser.north)).context.node.hex()
    await browser.north.service.change_settings({"copies.members": (south,)})
    await browser.north.service.membership.revoke("Süd")
    assert "Süd" in (await browser.get("/settings/replication")).body.decode()
    assert (await save(browser, "replication", {south: None})).status == 303
    assert load_config(browser.home.config).copies_members == ()
    assert (await save(browser, "replication", {south: "on"})).status == 400


async def test_a_separate_practice_confirms_its_holders_by_saving_and_cannot_allow_all(browser):
    south = (await browser.mesh.member("Süd", browser.north)).context.node.hex()
    unconfirmed = {"readers.browse": (), "copies.members": ("?", south)}
    await browser.north.service.change_settings(unconfirmed)
    assert 'value="all"' not in (await browser.get("/settings/replication")).body.decode()
    for changes in ({}, {"members": "all"}):
        assert (await save(browser, "replication", changes)).status == 303
        assert load_config(browser.home.config).copies_members == (south,)


async def test_a_form_that_is_saved_as_it_is_changes_nothing(browser):
    before = browser.home.config.read_bytes()
    for form in FORMS:
        assert (await save(browser, form, {})).status == 303, form
    assert browser.home.config.read_bytes() == before


async def test_a_setting_is_saved_with_the_comments_and_a_restart_is_offered(browser):
    browser.home.config.write_text(browser.home.config.read_text() + "# Ask Eva.\n")
    await save(browser, "clinic", {"name": HTML, "dicom.issuer": "NEW"})
    assert browser.node.context.config.config.name == HTML
    assert browser.home.config.read_text().endswith("# Ask Eva.\n")
    page = (await browser.get("/settings/clinic")).body.decode()
    assert HTML not in page
    assert re.search(r"(?s)/settings/restart.*the Issuer of Patient ID\.", page)
    waiting = (await browser.post("/settings/restart", {"form": "clinic"})).body.decode()
    assert browser.node.restarting
    started = html.unescape(re.search(r'data-live="([^"]+)', waiting)[1])
    assert (await browser.get(started)).status == 204
    assert (await browser.get("/started?next=//other.example")).headers["location"] == "/"


async def test_an_invalid_value_is_explained_in_german(browser):
    changes = {"copies.least": "5", "copies.most": "3", "copies.limits": ""}
    reply = await save(browser, "replication", changes, accept_language="de")
    assert reply.status == 400
    assert "hätten weniger Kopien (3) als andere (5)" in reply.body.decode()
    for form, field in (("mail", "recipients"), ("backup", "backup.folder"), ("network", "title")):
        reply = await save(browser, form, {field: HTML})
        assert (reply.status, HTML in reply.body.decode()) == (400, False)


async def test_an_error_names_the_field_and_not_the_file(browser):
    for form, changes, language, said in (
        ("mail", {"recipients": "eva"}, "en", "Recipients: 'eva' is not a mail address."),
        ("mail", {"recipients": "eva", "test": "on"}, "de", "Empfänger: "),
        ("mail", {"webhook": "ftp://x"}, "en", "Webhook is not a usable address."),
        ("replication", {"copies.limits": "mon"}, "en", "Limits for replication: "),
    ):
        headers = {"accept": "application/json", "accept_language": language}
        error = (await save(browser, form, changes, **headers)).json
        assert error["what"].startswith(said)
        assert not re.search(r"toml|notify|copies\.", error["html"])


def test_each_label_is_that_of_a_setting():
    for key, label in settings_forms.LABELS.items():
        assert key in FIELDS
        assert texts_in("en")(label)


async def test_a_failed_test_message_saves_nothing(browser, monkeypatch):
    monkeypatch.setattr(notifier, "send_mail", Mock(side_effect=Unavailable("No answer.")))
    reply = await save(browser, "mail", {"recipients": "a@example.org", "test": "on"})
    assert (reply.status, load_config(browser.home.config).notify_mail) == (400, ())


async def test_forms_read_lists_and_limits_as_commands_do(browser):
    await save(browser, "replication", {"copies.limits": "Mo-Fr 9am-5 1,000 Mbit/s"})
    for changes, titles in (
        ({"title": "PACS,ARCHIVE"}, ("PACS", "ARCHIVE")),
        ({"title": '"A,B"'}, ("A,B", "ARCHIVE")),
        ({}, ("A,B", "ARCHIVE")),
    ):
        await save(browser, "network", changes)
        assert load_config(browser.home.config).ae_titles == titles
    assert load_config(browser.home.config).copies_limits == ("mon-fri 09:00-17:00 1000 Mbit/s",)


async def test_a_number_field_has_the_range_that_its_setting_declares(browser):
    page = (await browser.get("/settings/clinic")).body.decode()
    assert 'name="retention.years" type="number" value="0" min="0" max="200"' in page
    reply = await save(browser, "clinic", {"retention.years": "201"})
    assert reply.status == 400
    assert "Use 0 to 200." in reply.body.decode()


@pytest.mark.expensive
async def test_clinics_for_copies_are_stored_by_their_ids(browser):
    south = (await browser.mesh.member("South", browser.north)).context.node.hex()
    await save(browser, "replication", {"members": "chosen", south: "on"})
    assert load_config(browser.home.config).copies_members == (south,)
    page = (await browser.get("/settings/replication")).body.decode()
    assert f'name="{south}" type="checkbox" checked' in page


async def test_opening_the_page_makes_a_certificate_and_nobody_locks_themselves_out(
    browser, monkeypatch
):
    monkeypatch.setattr(x509_certificates, "KEY_BITS", 2048)
    monkeypatch.setattr("meshpacs.web.listeners._check_address", lambda *_, **__: None)
    await save(browser, "network", {"web": "open", "certificate_host": "PACS.example.org"})
    config = load_config(browser.home.config)
    assert (config.web_listen, config.dicom_listen) == ("0.0.0.0:8117", ("127.0.0.1:11112",))
    assert "pacs.example.org" in x509_certificates.hosts_of(read_credentials(browser.home).own)
    authority = (await browser.get("/settings/authority.pem")).body
    assert (b"BEGIN CERTIFICATE" in authority, b"PRIVATE" in authority) == (True, False)
    assert b"chosen twice" in (await save(browser, "network", {"dicom_port": "8117"})).body
    monkeypatch.setattr(settings_forms, "is_loopback", lambda _: False)
    assert b"lock yourself out" in (await save(browser, "network", {"web": "local"})).body


async def test_the_mail_password_is_never_shown_nor_sent_to_another_server(browser, monkeypatch):
    sent = []
    monkeypatch.setattr(notifier, "send_mail", lambda config, *_: sent.append(config.notify_smtp))
    account = {"recipients": "a@example.org; b@example.org", "server": "mail.example.org"}
    await save(browser, "mail", account | {"user": "e@x", "password": "s:hush/", "port": ""})
    assert b"hush" not in (await browser.get("/settings/mail")).body
    await save(browser, "mail", {"scheme": "smtps", "test": "on"})
    assert b"was accepted for delivery" in (await browser.get("/settings/mail")).body
    await save(browser, "mail", {"server": "other.example.org", "test": "on"})
    assert sent == [
        "smtps://e%40x:s%3Ahush%2F@mail.example.org",
        "smtps://e%40x:@other.example.org",
    ]
    assert b"hush" not in (await browser.get("/settings/audit")).body


async def test_alerts_for_all_clinics_stay_on_when_the_form_is_saved_again(browser):
    await save(browser, "mail", {"all_clinics": "on"})
    await save(browser, "mail", {})
    assert b'"all_clinics" type="checkbox" checked' in (await browser.get("/settings/mail")).body


async def test_a_webhook_is_tested_in_the_chosen_format_which_then_stays(browser, monkeypatch):
    sent = []
    monkeypatch.setattr(notifier, "post_webhook", lambda c, *_: sent.append(c.notify_format))
    own_server = {"webhook": "https://ntfy.example.org/pacs", "notify.format": "ntfy"}
    await save(browser, "mail", own_server | {"test": "on"})
    await save(browser, "mail", {"test": "on"})
    assert sent == ["ntfy", "ntfy"]
    assert (await save(browser, "mail", {"notify.format": "fax"})).status == 400


async def test_a_new_backup_folder_is_tried_at_once(browser, tmp_path):
    (tmp_path / "used" / "archive").mkdir(parents=True)
    await save(browser, "backup", {"backup.folder": str(tmp_path / "used"), "sun": None})
    assert len(load_config(browser.home.config).backup_days) == 6
    while b"running" in (state := (await browser.get("/settings/backup/state")).body):
        pass
    assert b"has other files" in state


async def test_a_backup_that_could_never_be_made_is_not_saved(browser, tmp_path):
    (tmp_path / "file").touch()
    for changes, said in (
        ({"backup.folder": str(tmp_path / "file")}, b"is a file"),
        ({"backup.folder": str(tmp_path / "disk"), **dict.fromkeys(WEEKDAYS)}, b"No day is ticked"),
    ):
        assert said in (await save(browser, "backup", changes)).body
    assert not load_config(browser.home.config).backup_folder


async def backup_state(browser):
    while b"running" in (state := (await browser.get("/settings/backup/state")).body):
        pass
    return state


@pytest.mark.expensive
async def test_a_new_folder_is_encrypted_and_its_key_is_shown_until_it_is_typed(browser, tmp_path):
    old = {"backup.folder": str(tmp_path / "old"), "backup.encrypt": None}
    assert (await save(browser, "backup", old)).status == 303
    assert b"Not encrypted" in await backup_state(browser)
    await save(browser, "backup", {"backup.encrypt": "on"})
    assert load_config(browser.home.config).backup_encrypt
    new = {"backup.folder": str(tmp_path / "new")}
    shown = await save(browser, "backup", new)
    assert b"not on paper yet" in await backup_state(browser)
    key, path = browser.home.s3_key.read_bytes(), "/settings/backup/key"
    assert key in shown.body
    assert key in (await browser.post(path, {"show": "on"})).body
    assert key not in (await browser.post(path, {})).body
    assert b"Compare it" in (await browser.post(path, {"typed": key.decode()[1:]})).body
    await browser.post(path, {"typed": key.decode().lower().replace("-", " ")})
    assert b"the key is on paper" in await backup_state(browser)
    assert key not in (await browser.post(path, {"show": "on"})).body


async def test_a_refused_caller_is_offered_for_approval(browser):
    class Request:
        application_context, calling, called = APPLICATION_CONTEXT, "<b>CT", "MESHPACS"
        contexts = ()

        class user:
            max_length = 0

    file = browser.home.ae_registry_file
    control = AccessControl(lambda: ("MESHPACS",), AeRegistry(file), browser.node.dicom_callers)
    assert control.rejection_of(Request, "192.0.2.7")
    page = (await browser.get("/machines")).body.decode()
    assert "<b>CT" not in page
    services = re.search(r'name="services" value="([^"]+)">Approve as modality', page)[1]
    approved = {"title": "<b>CT", "host": "192.0.2.7", "services": services}
    await browser.post("/machines/approve", approved)
    (entry,) = read_ae_registry(file)
    assert (entry.host, entry.services) == ("192.0.2.7", ("echo", "store", "worklist", "commit"))
    assert b"Approved." in (await browser.get("/machines/callers")).body
    Request.called = "PACS"
    control.rejection_of(Request, "192.0.2.7")
    assert b"has called the AE title PACS" in (await browser.get("/setup/modality")).body


async def test_a_caller_is_not_shown_as_fine_while_its_images_are_refused(browser):
    add_ae(browser.home.ae_registry_file, "CT1", "192.0.2.7")
    callers = browser.node.dicom_callers
    callers.note("CT1", "192.0.2.7")
    callers.note_failure("CT1", "192.0.2.7", "store", why="disk_full", detail="")
    callers.note("CT1", "192.0.2.7")
    page = (await browser.get("/machines")).body
    assert (page.count(b"image not stored: disk full"), b"Connected." in page) == (2, False)
    callers.note_study("CT1", "192.0.2.7")
    callers.note_success("CT1", "192.0.2.7", "store")
    assert b"Connected." in (await browser.get("/machines")).body


async def test_a_workstation_gets_its_port_at_its_approval_or_later(browser):
    file = browser.home.ae_registry_file
    workstation = {"title": "WS1", "host": "192.0.2.7"}
    await browser.post("/machines/approve", workstation | {"services": "find move"})
    assert b"enter its port" in (await browser.get("/machines")).body
    await browser.post("/machines/change", workstation | {"port": "104", "move": "on"})
    second = {"title": "WS2", "host": "2001:db8::7", "services": "move", "port": "105"}
    await browser.post("/machines/approve", second)
    assert [(ae.port, ae.services) for ae in read_ae_registry(file)] == [
        (104, ("move",)),
        (105, ("move",)),
    ]
    assert "find AE WS1 at 192.0.2.7" in pending_changes(browser.home.folder)[-2].removed


@pytest.mark.parametrize(
    ("path", "fields", "words"),
    [
        ("/machines", {"host": "ws:104", "port": "104", "sends": "on"}, "more than a host"),
        ("/settings/mail", {"server": "smtp://localhost:25"}, "more than a host"),
        ("/settings/mail", {"scheme": "smtp", "test": "on"}, "Nothing was saved."),
        ("/settings/backup", {"backup.folder": "/no/such/disk", "mon": "on"}, "does not exist"),
    ],
)
async def test_a_refused_form_says_why_and_saves_nothing(browser, path, fields, words):
    before = browser.home.config.read_bytes()
    assert words in (await browser.post(path, fields)).body.decode()
    assert browser.home.config.read_bytes() == before


async def test_a_user_whose_own_change_ends_the_session_is_told_so(browser):
    own = {"name": "eva", "role": "administrator", "password": "another long password"}
    answer = await browser.post("/settings/users/change", own)
    assert b"so sign in again" in (await browser.get(answer.headers["location"])).body


async def test_a_listed_title_at_another_address_is_offered_a_move(browser):
    file = browser.home.ae_registry_file
    before = add_ae(file, "WS1", "192.0.2.7:104", services=("move",), online=True)
    callers = browser.node.dicom_callers
    callers.note("WS1", "192.0.2.8", "address")
    page = (await browser.get("/machines")).body.decode()
    assert "Move here from 192.0.2.7" in page
    assert "called from 192.0.2.8" in page
    callers.note("WS1", "192.0.2.7")
    page = (await browser.get("/machines")).body.decode()
    assert ("Move here" in page, "probably another device" in page) == (False, True)
    form = {"title": "WS1", "host": "192.0.2.8", "former": "192.0.2.7"}
    assert (await browser.post("/machines/move", form)).status == 303
    assert read_ae_registry(file) == (replace(before, host="192.0.2.8"),)


async def test_only_administrators_reach_these_views(browser):
    reading = [f"/settings/{name}" for name in (*FORMS, "privacy", "audit")]
    others = ["/settings/audit.csv", "/settings/authority.pem", "/settings/backup/state"]
    others += ["/machines/callers", "/setup/modality", "/mesh/revoke"]
    others += ["/privacy/study/1.2", "/privacy/patient/1.2"]
    changing = [f"/settings/{name}" for name in (*FORMS, "audit", "restart", "backup/start")]
    changing += ["/machines/approve", "/mesh/revoke", "/privacy/restrict", "/privacy/erasures"]
    changing += ["/privacy/study/1.2/hold", "/privacy/study/1.2/erase", "/privacy/study/1.2/move"]
    for path in reading:
        assert (await browser.get(path, accept_language="de")).status == 200
    for role in (UserRole.STAFF, UserRole.VIEWER):
        change_user(browser.home.users_file, "eva", role=role)
        assert {(await browser.get(path)).status for path in reading + others} == {403}
        assert {(await browser.post(path)).status for path in changing} == {403}
    browser.cookies.clear()
    assert {(await browser.get(path)).status for path in reading + others} == {303}
    assert {(await browser.post(path)).status for path in changing} == {401}


async def test_prefetch_is_turned_on_and_off(browser):
    for tick in ("on", None):
        await save(browser, "replication", {"prefetch.enabled": tick, "prefetch.priors": "5"})
        config = load_config(browser.home.config)
        assert (config.prefetch_enabled, config.prefetch_priors) == (bool(tick), 5)
    assert (await save(browser, "replication", {"prefetch.priors": "0"})).status == 400


def test_each_setting_that_needs_a_restart_is_named_in_words():
    keys = {each.key for each in SETTINGS.values() if each.restart}
    assert {*texts_in("en").section("restart")} == keys
