"""Walks the forms of the study list and of Mesh."""

import pytest
from playwright.sync_api import expect

from meshpacs.node.core.home import Home
from meshpacs.web.page.studies.study_filters import PAGE_ROWS, kept_filters
from meshpacs.web.users import UserRole, add_user, change_user
from testbed.nodes import mesh, wait_peer
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed
from tests.web.page.browser import PASSWORD
from tests.web.page.walk.steps import MARKS, REFUSED, walk

pytestmark = MARKS

EVA = "Eva Berg 1970-02-03"


def store(clinic, folder, numbers, **attributes):
    for number in numbers:
        file = instance(number, study=f"1.2.826.0.9.{number}")
        (folder / str(number)).write_bytes(changed(file, **attributes))
    clinic.import_files(*(folder / str(number) for number in numbers))


def button(tab, name):
    return tab.get_by_role("button", name=name, exact=True)


def in_list(*steps, text=""):
    """A `fill` that searches, takes these steps, and returns the button of the last one.

    A step is the name of a button or summary, or a label with its text.
    """

    def fill(tab):
        sent = tab.request.post("/studies", form={"text": text, "modality": "CT"})
        tab.goto(sent.url)
        for step in steps[:-1]:
            if isinstance(step, tuple):
                tab.get_by_label(step[0], exact=True).fill(step[1])
            elif step == "tick":
                tab.locator(".pick input").first.check()
            else:
                tab.get_by_text(step).click()
        return button(tab, steps[-1])

    return fill


def in_view(path, name):
    def fill(tab):
        tab.goto(path)
        if name == "Make an invite":
            tab.get_by_text("Invite a clinic").click()
        return button(tab, name)

    return fill


def test_the_result_of_a_test_query_survives_back_and_reload(clinics, open_page):
    page = open_page(clinics[0], "/mesh", refusals=True)
    walk(page, "/mesh/test", in_view("/mesh", "Query"), confirms=False)
    expect(page.get_by_text("Both clinics answered")).to_be_visible()
    assert "/result/" in page.url


@pytest.mark.release
def test_the_forms_of_the_list(clinics, open_page, tmp_path):
    north, south = clinics
    home = Home(north.home)
    change_user(home.users_file, "staff", signs_as="Dr. Eva Roth")
    store(north, tmp_path, range(1, PAGE_ROWS + 2), Modality="CT", PatientID="7")
    eva = {"PatientName": "Berg^Eva", "PatientBirthDate": "19700203", "Modality": "CT"}
    store(south, tmp_path, [200], PatientID="7", **eva)
    page = open_page(north, "/studies", "staff", refusals=True)

    def reads(route, fill, shown):
        walk(page, route, fill, confirms=False)
        expect(page.locator("#state")).to_contain_text(shown)

    reads("/studies", in_list("Search", text=EVA), "1 study.")
    reads("/studies", in_list("More filters", ("Referrer", "x"), "Apply"), "0 studies.")
    reads("/studies/page", in_list("Next"), "on page 2")
    reads("/studies/page", lambda tab: button(tab, "Previous"), "on page 1")
    reads("/studies/strangers", in_list("Show them", text="7"), "These are strangers")
    reads("/studies/strangers", lambda tab: button(tab, "Back to our patient"), "Show them")

    walk(page, "/studies/filters", in_list("Save filters…", ("Name", "CT"), "Save"))
    assert list(kept_filters(home.filters_file, "staff")) == ["CT"]
    reads("/studies/filters", in_list("CT"), "on page 1")
    walk(page, "/studies/filters", in_list("Remove the filter CT"), second_tab=REFUSED)
    assert not kept_filters(home.filters_file, "staff")

    for mark in ("Needs a report", "Needs no report", "Unmark"):
        walk(page, "/studies/marks", in_list("tick", "Report needed?", mark, text="Muster"))

    south.run("restrict", "7")
    reason = "Studies missing?", ("Reason", "unconscious"), "Open"
    walk(page, "/studies/emergency", in_list(*reason, text=EVA))
    expect(page.locator("#rows .patient")).to_have_text(["Berg, Eva"])


@pytest.mark.release
def test_a_search_is_kept_followed_and_removed(clinics, open_page):
    north, south = clinics
    page = open_page(north, "/studies", "staff", refusals=True)
    south.kill()
    try:
        wait_peer(north, lambda peer: peer["state"] != "linked")
        walk(page, "/studies/kept", in_list("Fetch when available", text="Otto Berg 1960-02-03"))
        expect(page.locator(".kept-searches li")).to_contain_text(["Waiting for"])
        button(page, "Show").focus()
    finally:
        south.up()
    expect(page.locator(".kept-searches li")).not_to_contain_text("Waiting for", timeout=90_000)
    expect(button(page, "Show")).to_be_focused()
    walk(page, "/studies", in_list("Show"), confirms=False)
    walk(page, "/studies/kept/remove", in_list("Remove"), second_tab=REFUSED)
    expect(page.locator(".kept-searches")).to_have_count(0)


@pytest.mark.release
def test_the_forms_of_mesh(clinics, open_page):
    page = open_page(clinics[0], "/mesh", refusals=True)
    walk(page, "/mesh/invite", in_view("/mesh", "Make an invite"))
    expect(page.get_by_text("shown only once")).to_be_visible()
    assert "meshpacs:" not in page.content()

    page.goto("/mesh")
    button(page, "Query").click()
    walk(page, "/mesh/test", lambda tab: button(tab, "Send again"), confirms=False)
    page.goto("/mesh")
    details = page.locator(".as-table a").last.get_attribute("href")
    walk(page, "/mesh/ping", in_view(details, "Check the connection"), confirms=False)
    walk(page, "/mesh/ping", lambda tab: button(tab, "Check again"), confirms=False)
    expect(page.locator("h1")).to_have_text("Connection with Clinic 1")


@pytest.mark.release
def test_a_clinic_is_retired_and_revoked_but_not_on_an_outdated_promise(open_page, tmp_path):
    def prepare(nodes):
        add_user(Home(nodes[0].home).users_file, "administrator", UserRole.ADMINISTRATOR, PASSWORD)
        nodes[1].configure("copies.least", 2)
        nodes[1].configure("copies.members", [])  # so that its study stays only there

    with mesh(tmp_path, 2, prepare) as (north, south):
        page = open_page(north, "/mesh", refusals=True)
        page.locator(".member", has_text="Clinic 1").first.click()
        page.locator("a.remove").click()
        page.get_by_text("Other clinics have all the studies").wait_for()
        store(south, tmp_path, [1])
        button(page, "Remove from the mesh").click()
        expect(page.get_by_role("alert")).to_contain_text("has changed since it was shown")
        retire, revoke = (
            in_view(page.url, name) for name in ("Copy its studies first", "Remove from the mesh")
        )
        walk(page, "/mesh/revoke", retire, second_tab=REFUSED, asks=True)
        walk(page, "/mesh/revoke", revoke, second_tab=REFUSED)
        expect(page.locator("h1")).to_have_text("Clinic 1 is no longer a member")
        page.context.close()
