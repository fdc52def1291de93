"""Administrators manage the mesh, machines, people and programs on the page, as with commands."""

import re
from unittest.mock import AsyncMock

import pytest
import trio

from meshpacs.cli.main import run
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.mesh.protocol.messages import CopyReason
from meshpacs.node.replication.popular_studies import PopularStudies
from meshpacs.web.page.texts import languages, texts_in
from meshpacs.web.tokens import TokenRole, add_token, read_tokens
from meshpacs.web.users import UserRole, add_user, change_user, read_users
from tests.dataset.small_files import instance
from tests.node.sample_views import POPULAR
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import PASSWORD, Browser


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        founder = await mesh.founder(advertise=("north.example:7117",))
        browser = Browser(founder.service, founder.home.folder)
        browser.home = founder.home
        browser.take_in = founder.take_in
        await browser.sign_in()
        yield browser


async def test_the_mesh_is_shown_in_words_and_an_invite_as_text_and_picture(browser):
    shown = (await browser.get("/mesh")).body.decode()
    assert "This is the only clinic of its mesh" in shown
    assert shown.count("<h3>") == 1
    assert int((await browser.get("/mesh/troubles")).body or 0) == shown.count('class="dot slow"')
    invite = await browser.post("/mesh/invite", {"role": "member", "expires": "day"})
    assert re.search(r"meshpacs join '\S+' --name", invite.body.decode())
    assert b'src="data:image/svg' in invite.body
    assert b'name="next" value="/"' in invite.body  # the language can be changed here, too
    assert (await browser.post("/mesh/invite", {"role": "king", "expires": "day"})).status == 400


async def test_the_most_used_studies_are_listed_with_their_reasons(browser, monkeypatch):
    assert b"No use of a study is known." in (await browser.get("/mesh/popular")).body
    monkeypatch.setattr(PopularStudies, "of_mesh", AsyncMock(return_value=POPULAR))
    shown = (await browser.get("/mesh/popular")).body.decode()
    assert "Used by 3 clinics, last today: enough for 3 copies" in shown
    assert "Used by one clinic, last 14 days ago: too little" in shown
    assert "No answer from West" in shown
    assert 'href="/images/1.2.3.1/copies"' in shown


@pytest.mark.parametrize("reason", [each.name.lower() for each in CopyReason])
def test_each_reason_for_copies_has_its_texts(reason):
    assert all(texts_in(each)(f"copy_reasons.{reason}", wanted=3) for each in languages())


async def test_images_that_came_again_are_listed_but_are_no_problem_of_the_mesh(browser, tmp_path):
    before = (await browser.get("/mesh")).body.decode()
    for name in ("Muster^Anna", "Muster^Eva"):
        await browser.take_in(tmp_path / name, {"1": instance(PatientName=name)})
    listed = (await browser.get("/conflicts")).body.decode()
    assert "<h2><bdi>Muster, Anna" in listed
    assert "Muster^Eva" in listed
    await browser.node.health.report()
    count = int((await browser.get("/mesh/troubles")).body or 0)
    assert count == before.count('class="dot slow"') + 1, "the missing backup"


async def test_an_ae_is_added_tested_and_removed(browser):
    file = browser.home.ae_registry_file
    form = {"title": "CT1", "host": "127.0.0.1", "port": "1", "sends": "on"}
    assert (await browser.post("/machines", form)).status == 303
    (machine,) = read_ae_registry(file)
    assert (machine.address, machine.services) == ("127.0.0.1:1", ("echo", "store", "commit"))
    assert b"CT1" in (await browser.get("/machines")).body
    asked = {"title": "CT1", "host": "127.0.0.1"}
    refused = await browser.post("/machines/check", asked, accept="application/json")
    assert refused.status == 503
    assert "CT1" in refused.json["what"]
    assert (await browser.post("/machines/remove", asked)).status == 303
    assert read_ae_registry(file) == ()
    assert (await browser.post("/machines", {"title": "CT1", "host": "x"})).status == 400


async def test_users_and_programs_are_added_changed_and_removed(browser):
    ben = {"name": "Ben <b>", "role": "viewer", "password": PASSWORD}
    assert (await browser.post("/settings/users", ben)).status == 303
    assert b"Ben &lt;b&gt;" in (await browser.get("/settings")).body
    await browser.post("/settings/users/change", {"name": "Ben <b>", "role": "staff"})
    users = {user.name: user.role for user in read_users(browser.home.users_file)}
    assert users == {"Ben <b>": UserRole.STAFF, "eva": UserRole.ADMINISTRATOR}
    await browser.post("/settings/users/remove", {"name": "Ben <b>"})
    assert (await browser.post("/settings/users/remove", {"name": "eva"})).status == 400
    assert len(read_users(browser.home.users_file)) == 1
    shown = await browser.post("/settings/tokens", {"name": "ohif", "role": "viewer"})
    token = re.search(r"<code>(\S{43})</code>", shown.body.decode())[1]
    assert browser.callers._tokens.find(token).name == "ohif"
    await browser.post("/settings/tokens/remove", {"name": "ohif"})
    assert "ohif" not in [token.name for token in read_tokens(browser.home.tokens_file)]


async def test_a_password_is_repeated_and_a_factor_that_all_need_is_not_waived(browser, capsys):
    file, path = browser.home.users_file, "/settings/users/change"
    ben = add_user(file, "ben", UserRole.STAFF, PASSWORD, second_factor=True)
    mistyped = {"name": "ben", "role": "staff", "password": PASSWORD, "repeated": "other"}
    assert b"two passwords differ" in (await browser.post(path, mistyped)).body
    # Only the node's own settings change, so this browser stays signed in.
    await browser.node.change_settings({"web.second_factor": True})
    assert b"cannot be waived" in (await browser.post(path, {"name": "ben", "role": "staff"})).body
    command = ["--home", str(browser.home.folder), "user", "change", "ben", "--no-second-factor"]
    assert await trio.to_thread.run_sync(run, command) != 0
    assert "cannot be waived" in capsys.readouterr().err
    assert ben in read_users(file)


async def test_a_token_for_metrics_is_listed_with_the_others(browser):
    add_token(browser.home.tokens_file, "prometheus", TokenRole.METRICS)
    shown = await browser.get("/settings")
    assert shown.status == 200
    assert b"prometheus" in shown.body


async def test_a_viewer_sees_the_mesh_and_changes_nothing(browser):
    change_user(browser.home.users_file, "eva", role=UserRole.VIEWER)
    shown = await browser.get("/mesh")
    assert shown.status == 200
    assert b"/mesh/invite" not in shown.body
    for path in ("/mesh/invite", "/machines", "/settings/users", "/conflicts"):
        assert (await browser.post(path)).status == 403
    assert (await browser.get("/settings")).status == 403
