"""Walks the forms for the worklist, practice software, questions, links and files."""

import shutil
import socket
import socketserver
import threading
from itertools import count

import pytest
from playwright.sync_api import expect

from meshpacs.common.addresses import parse_address
from meshpacs.dicom.scp.worklist_entries import entry_of, read_entries
from meshpacs.features.practice_software.hl7.codec import parse
from meshpacs.features.practice_software.hl7.mllp import FrameReader, framed
from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.nodes import mesh
from tests.features.attachments.test_attachments import PDF
from tests.features.practice_software.hl7.messages import exchange, message, order, result
from tests.web.page.browser import PASSWORD
from tests.web.page.test_order_to_report_in_chromium import eventually, store
from tests.web.page.viewer_studies import Study
from tests.web.page.walk.steps import MARKS, REFUSED, walk

pytestmark = MARKS

DAY = "/scheduled?day=2999-02-01"


@pytest.fixture(scope="module")
def clinics(tmp_path_factory):
    folder = tmp_path_factory.mktemp("clinics")
    add_user(folder / "users.json", "administrator", UserRole.ADMINISTRATOR, PASSWORD)

    def prepare(nodes):
        nodes[0].run(
            "config", "set", "hl7.listen=127.0.0.1:0", "results.quiet_minutes=0",
            "web.public_url=https://pacs.example.org",
        )  # fmt: skip
        for node in nodes:
            shutil.copy(folder / "users.json", Home(node.home).users_file)

    with mesh(folder, 2, prepare) as nodes:
        yield nodes


@pytest.fixture
def page(clinics, open_page):
    return open_page(clinics[0], "/scheduled", refusals=True)


def form(path, button, within="main", **values):
    """A `fill` for `walk`. True ticks a box."""

    def fill(tab):
        tab.goto("about:blank")  # an address with a hash would load nothing
        tab.goto(path)
        part = tab.locator(within)
        for summary in part.locator("summary").all():
            summary.click()
        for name, value in values.items():
            field = part.locator(f"[name={name}]").first
            field.check() if value is True else field.fill(value)
        return part.get_by_role("button", name=button, exact=True).first

    return fill


def decide(page, route, fill, asks=False):
    walk(page, route, fill, second_tab=REFUSED, asks=asks)


def imported(node, folder, patient=None, **values):
    (folder := folder / node.name).mkdir(exist_ok=True)
    study = Study(folder, patient, **values)
    study.stack("CT", [1])
    node.import_files(folder)
    return study


def refresh(page):
    """Let the interval of the live parts pass. The test has installed the page's clock."""
    page.clock.fast_forward(10_000)


# ---------------------------------------------------------------- the worklist


def examination(patient_id, family, **more):
    usual = {"date": "2999-02-01", "time": "09:00", "modality": "CT", "description": "Knee"}
    return form("/scheduled/new", "Save", patient_id=patient_id, family=family, **usual | more)


def entries(node, patient_id):
    steps = read_entries(Home(node.home))
    return {s.file.stem: entry_of(s) for s in steps if entry_of(s).patient_id == patient_id}


def test_an_examination_is_scheduled_once(clinics, page):
    walk(page, "/scheduled/{entry}", examination("E1", "Eins"))
    assert len(entries(clinics[0], "E1")) == 1


def test_a_form_that_is_changed_after_its_answer_was_lost_does_not_act_again(clinics, page):
    def lose_answer(sent):
        sent.fetch()
        sent.fulfill(status=502, body="Bad Gateway")

    button = examination("E4", "Vier")(page)
    page.route("**/scheduled/new", lose_answer, times=1)
    button.click()
    expect(page.get_by_role("alert")).to_contain_text("the result is unknown")
    page.locator("[name=time]").fill("10:00")
    button.click()
    expect(page.get_by_role("alert")).to_contain_text("has already taken effect")
    assert len(entries(clinics[0], "E4")) == 1


@pytest.mark.parametrize("corrected", ["prior", "own study"])
def test_a_match_is_not_confirmed_once_a_patient_was_corrected(clinics, page, tmp_path, corrected):
    family = corrected.split()[0].title()
    own = imported(clinics[0], tmp_path, f"N{family}", PatientName=f"{family}^Ana")
    prior = imported(clinics[1], tmp_path, f"S{family}", PatientName=f"{family}^Anna")
    page.goto(f"/patients/{own.uid}")
    button = page.get_by_role("button", name="Same patient").first
    button.wait_for()
    node, study = (clinics[1], prior) if corrected == "prior" else (clinics[0], own)
    node.run("correct", study.uid, "--name", "Fremd, Olga", "--birth-date", "1931-01-01", "--yes")
    eventually(page, lambda: "Fremd" in page.request.get(f"/patients/{study.uid}").text())
    button.click()
    expect(page.get_by_role("alert")).to_contain_text("has changed since it was shown")


def test_neither_the_focus_nor_a_click_passes_to_the_button_of_another_row(page):
    page.clock.install()
    page.goto("/scheduled")
    page.evaluate("""async () => {
        const { update } = await import(document.querySelector("script[src$='live.js']").src);
        const part = document.querySelector("main");
        const row = (id) => `<form method="post"><input type="hidden" value="${id}"><button>Same</button></form>`;
        window.sent = 0;
        part.addEventListener("submit", (event) => { event.preventDefault(); window.sent += 1; });
        part.innerHTML = row(1) + row(2);
        window.removeFirst = () => update(part, row(2));
    }""")  # noqa: E501
    button = page.get_by_role("button", name="Same").first
    button.focus()
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 1)
    page.evaluate("removeFirst()")
    page.keyboard.press("Enter")
    button.click()
    assert page.evaluate("sent") == 0
    page.clock.fast_forward(1000)
    button.click()
    assert page.evaluate("sent") == 1


@pytest.mark.release
def test_an_examination_keeps_the_changes_of_two_tabs_and_is_cancelled(clinics, page):
    examination("E2", "Zwei", modality="QQ")(page).click()
    page.get_by_label("Our device asks").check()
    page.get_by_role("button", name="Save").click()
    page.wait_for_url(f"**{DAY}")
    (name,) = entries(clinics[0], "E2")
    path = f"/scheduled/{name}"
    other = form(path, "Save", description="Hip")
    walk(page, "/scheduled/{entry}", form(path, "Save", time="11:30"), second_tab=other)
    entry = entries(clinics[0], "E2")[name]
    assert (entry.time, entry.description) == ("113000", "Hip")
    decide(page, "/scheduled/{entry}/cancel", form(DAY, "Cancel", "tr:has-text('Zwei')"), asks=True)
    assert not entries(clinics[0], "E2")


@pytest.mark.release
def test_a_possible_prior_is_decided_once(clinics, page, tmp_path):
    imported(clinics[1], tmp_path, "S3", PatientName="Drei^Anna")
    examination("E3", "Drei", given="Ana", birth_date="1970-02-14")(page).click()
    page.wait_for_url(f"**{DAY}")
    reject, undo, confirm = (
        form(DAY, button, "tr:has-text('Drei')")
        for button in ("Different patient", "Undo", "Same patient")
    )
    decide(page, "/scheduled/{entry}/match", reject)
    walk(page, "/scheduled/{entry}/match", undo, second_tab=undo)  # the second finds nothing
    decide(page, "/scheduled/{entry}/match", confirm)
    page.goto(DAY)
    priors = page.locator("tr:has-text('Drei') .priors")  # other tests add similar patients, folded
    expect(priors).not_to_contain_text("Possibly", use_inner_text=True)


# ---------------------------------------------------------------- practice software


def send(node, *messages):
    address = parse_address(Home(node.home).running()["hl7"][0])
    with socket.create_connection(address) as connection:
        return [exchange(connection, text) for text in messages]


def waiting(node, kind):
    return node.run("practice", "list", codes=(0, 1))[kind]


@pytest.mark.release
def test_a_sender_appears_and_is_approved(clinics, page):
    clinics[0].run("config", "set", "hl7.hosts=")
    page.goto("/settings/practice")
    assert send(clinics[0], order()) == [""]
    page.get_by_role("button", name="Approve").focus()
    clinics[0].run("config", "set", "hl7.hosts=127.0.0.1")
    expect(page.get_by_text("Approved. Send the message again.")).to_be_visible()
    clinics[0].run("config", "set", "hl7.hosts=")
    walk(page, "/settings/practice/approve", form("/settings/practice", "Approve"))
    assert "MSA|AA" in send(clinics[0], order())[0]


@pytest.fixture
def north(clinics):
    clinics[0].run("config", "set", "hl7.hosts=127.0.0.1", "hl7.modality=")
    return clinics[0]


@pytest.mark.release
def test_messages_and_departments_are_decided_once(north, page, tmp_path):
    numbers = count()
    for button, messages in (("Try again", 1), ("Try all again", 2), ("Dismiss all", 2)):
        north.run("config", "set", "hl7.modality=")
        send(north, *(order("NW", f"M{next(numbers)}", obr={24: ""}) for _ in range(messages)))
        north.run("config", "set", "hl7.modality=US")
        decide(page, "/practice", form("/practice", button), asks="Dismiss" in button)
        assert not waiting(north, "refused")

    imported(north, tmp_path, "4", PatientName="Vier^Eva")
    for button, family in (("Dismiss", "Falsch"), ("Correct the studies", "Neu")):
        send(north, message("ADT^A08", f"PID|||4||{family}^Eva||19700214|F"))
        decide(page, "/practice", form("/practice", button), asks="Dismiss" in button)
        assert not waiting(north, "proposals")

    send(north, result(pid="PID|||4||Neu^Eva||19700214|F", obr={18: "UNKNOWN"}))
    decide(page, "/practice", form("/practice", "Apply to this study", study=True))
    assert not waiting(north, "refused")

    send(north, order("NW", "E1", obr={4: "G^Stomach", 24: "Endo"}))
    for button in ("Not imaging", "Undecided", "Imaging"):
        decide(page, "/practice/department", form("/practice", button, modality="ES"))
    assert [row["modality"] for row in waiting(north, "departments")] == ["ES"]


@pytest.fixture
def receiver(north):
    """Practice software that answers each result with its `code`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            frames = FrameReader()
            while data := self.request.recv(4096):
                for frame in frames.feed(data):
                    msa = f"MSA|{server.code}|{parse(frame.data).first('MSH').text(10)}"
                    self.request.sendall(framed(f"MSH|^~\\&|||||||ACK|1|P|2.3\r{msa}\r".encode()))

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        north.run("config", "set", f"hl7.send_to=127.0.0.1:{server.server_address[1]}")
        yield server
        north.run("config", "set", "hl7.send_to=")
        server.shutdown()


@pytest.mark.release
def test_results_are_decided_once(north, page, receiver, tmp_path):
    def states():
        return [row["state"] for row in north.client().get("/v1/practice/results")["results"]]

    numbers = count(1)
    patient = {"PatientID": "5", "PatientName": "Funf^Eva", "PatientBirthDate": "19700214"}
    for button, n in (("Send now", 1), ("Dismiss", 1), ("Try all again", 2), ("Dismiss all", 2)):
        receiver.code = "AE"
        for uid in (f"1.5.{next(numbers)}" for _ in range(n)):
            send(north, order("NW", uid, f"ZDS|{uid}", pid="PID|||5||Funf^Eva||19700214"))
            store(north, tmp_path, StudyInstanceUID=uid, **patient)
        eventually(page, lambda n=n: states() == ["refused"] * n)
        receiver.code = "AA"
        decide(
            page, "/practice/results", form("/practice", button, "#results"), "Dismiss" in button
        )
        eventually(page, lambda: not states())


# ---------------------------------------------------------------- questions


def ask(clinics, study, text):
    """Send a question to the first clinic, and return its id once it has arrived."""
    question = clinics[1].run(
        "question", "send", study.uid, "--to", clinics[0].name, "--text", text
    )
    return question["id"]


def opened(page, question):
    eventually(page, lambda: page.goto(f"/questions/{question}").ok)
    return f"/questions/{question}"


def test_a_question_says_that_it_is_withdrawn_and_keeps_the_typed_answer(clinics, page, tmp_path):
    question = ask(clinics, imported(clinics[1], tmp_path), "Torn?")
    page.clock.install()
    opened(page, question)
    page.get_by_label("Answer", exact=True).fill("No tear.")
    page.get_by_role("link", name="View images").focus()
    clinics[1].run("question", "withdraw", question)
    refresh(page)
    expect(page.get_by_text("This question was withdrawn")).to_be_visible()
    expect(page.get_by_text("Torn?")).to_have_count(0)
    page.get_by_role("button", name="Send answer").click()
    expect(page.locator("#answer [role=alert]")).to_contain_text("withdrawn")
    expect(page.get_by_label("Answer", exact=True)).to_have_value("No tear.")


@pytest.mark.release
def test_an_open_question_offers_the_answer_of_a_colleague(clinics, page, tmp_path):
    question = ask(clinics, imported(clinics[1], tmp_path), "Swollen?")
    page.clock.install()
    opened(page, question)
    clinics[0].run("question", "answer", question, "--text", "No swelling.")
    refresh(page)
    page.get_by_role("link", name="Show the new answer").click()
    expect(page.get_by_text("No swelling.")).to_be_visible()
    refresh(page)
    expect(page.get_by_text("Show the new answer")).to_have_count(0)


@pytest.mark.release
def test_questions_are_sent_withdrawn_answered_and_declined_once(clinics, page, tmp_path):
    def answers(question):
        return [
            answer["text"] for answer in clinics[0].run("question", "show", question)["answers"]
        ]

    own = imported(clinics[0], tmp_path)
    fill = form(f"/questions/new/{own.uid}", "Send question", to=True, text="Ours?")
    walk(page, "/questions/new/{study}", fill)
    page.goto("/questions")
    path = page.locator("#sent a").get_attribute("href")
    decide(page, "/questions/{question}", form(path, "Withdraw"), asks=True)

    study = imported(clinics[1], tmp_path)
    first, second = (ask(clinics, study, text) for text in ("First?", "Second?"))
    walk(page, "/questions/{question}", form(opened(page, first), "Send answer", text="Yes."))
    fill = form(opened(page, second), "Decline", text="An opinion.", reason="No MRI.")
    decide(page, "/questions/{question}", fill, asks=True)
    assert (answers(first), answers(second)) == (["Yes."], ["No MRI."])


@pytest.mark.release
def test_a_new_question_appears_and_the_focus_stays_with_its_row(clinics, page, tmp_path):
    study = imported(clinics[1], tmp_path)
    page.clock.install()
    first = opened(page, ask(clinics, study, "Early?"))
    for path, text in (("/questions", "Later?"), (f"/images/{study.uid}", "Last?")):
        page.goto(path)
        link = page.locator(f"[data-live] a[href='{first}']")
        link.focus()
        ask(clinics, study, text)
        refresh(page)
        expect(page.get_by_text(text)).to_be_visible()
        expect(link).to_be_focused()


# ---------------------------------------------------------------- links and files


@pytest.mark.release
def test_a_link_is_made_once_shown_once_and_revoked(clinics, page, tmp_path):
    path = f"/share/{imported(clinics[0], tmp_path).uid}"
    walk(page, "/share/{study}", form(path, "Make a link", once=True))
    expect(page.get_by_text("shown only once. If you have not noted it")).to_be_visible()
    decide(page, "/share/{study}/revoke", form(path, "Revoke"), asks=True)
    page.goto(path)
    expect(page.locator("tbody tr")).to_contain_text(["was revoked"])
    expect(page.locator("tbody tr")).to_have_count(1)


FILES_AS_BYTES = """
const send = fetch;
window.fetch = async (address, { body, ...options } = {}) =>
  send(address, { ...options, body: body instanceof File ? await body.arrayBuffer() : body });
"""
"""Playwright cannot pass on a request whose body is a file."""


@pytest.mark.release
def test_a_file_is_attached_once(clinics, page, tmp_path):
    study = imported(clinics[0], tmp_path)

    def fill(tab, *more):
        button = form(f"/attach/{study.uid}", "Attach")(tab)
        files = [("letter.pdf", PDF), *more]
        tab.set_input_files(
            "[name=files]", [{"name": n, "mimeType": "", "buffer": b} for n, b in files]
        )
        return button

    page.add_init_script(FILES_AS_BYTES)
    walk(page, "/attach/{study}", fill)
    assert (
        page.request.get(f"/dicomweb/studies/{study.uid}/instances").text().count("00080018") == 2
    )
    fill(page, ("bad.pdf", b"text")).click()
    expect(page.get_by_role("alert")).to_contain_text("bad.pdf was not attached.")
    expect(page.get_by_role("alert")).to_contain_text("letter.pdf is attached.")
    assert page.locator("[name=files]").evaluate("field => field.files.length") == 1


@pytest.mark.release
def test_the_question_of_an_upload_is_answered_once(clinics, page, tmp_path):
    imported(clinics[0], tmp_path, "6", PatientName="Sechs^Eva")
    (cd := tmp_path / "cd").mkdir()
    Study(cd, "CD6", PatientName="Sechs^Eva").stack("CT", [1])

    def fill(tab):
        tab.goto("/upload")
        tab.set_input_files("input[multiple]", list(cd.iterdir()))
        tab.locator("[name=issuer]").fill("City")
        tab.locator("[name=same]").first.check()
        return tab.get_by_role("button", name="Store the images")

    walk(page, "/upload/answer", fill, confirms=False)
    assert "CD6" in str(clinics[0].run("patient", "links"))
