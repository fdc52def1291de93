"""Each way in names each reason why its answer may be incomplete."""

import json
import re
import warnings

import pytest

from meshpacs.common.errors import Damaged, Unavailable
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from meshpacs.errors import IncompleteWarning
from meshpacs.mesh.fetching.row_pages import RowPages
from meshpacs.node.search.finder import Finder
from meshpacs.query.query import ReaderLimits, Status
from meshpacs.query.shortfalls import Reason
from tests.client.test_node import call, client_of, command
from tests.dataset.small_files import stored_file
from tests.dicom.running_server import running_server
from tests.dicom.scp.test_c_find import find
from tests.node.local_ids.test_id_histories import History
from tests.node.local_ids.test_local_patients import retrieved
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import browser

WORDS = {
    Reason.TRUNCATED: {
        "C-FIND": "MORE MATCHES EXIST",
        "QIDO-RS": "More matches exist",
        "list": "Sued has sent only some",
        "find": "Sued has more rows",
        "priors on the page": "No answer from Sued",
        "priors": "There may be more at Sued",
    },
    Reason.OTHER_NAME: {
        "C-FIND": "DIFFERS IN NAME FROM THE ORDER",
        "QIDO-RS": "differs in name from the order",
        "list": "differs in name from the order",
        "find": "differs in name from the order",
    },
    Reason.MISSING: {
        "C-FIND": "INCOMPLETE 1/2",
        "QIDO-RS": "Missing: Sued (busy)",
        "list": "too busy",
        "find": "too busy",
        "priors on the page": "No answer from Sued",
        "priors": "There may be more at Sued",
    },
    Reason.WITHHELD: {
        "C-FIND": "A CLINIC HAS BLOCKED THIS ONE",
        "QIDO-RS": "or not at all: Sued",
        "list": "Sued has blocked this clinic",
        "find": "Sued has blocked this clinic",
        "priors on the page": "There may be more studies at Sued",
        "priors": "There may be more at Sued",
    },
    Reason.UNINDEXED: {
        "C-FIND": "OLDER STUDIES MAY BE MISSING",
        "QIDO-RS": "still being indexed",
        "list": "Sued has not indexed",
        "find": "Sued has not indexed 2 studies",
        "priors on the page": "Sued has not indexed",
        "priors": "Sued has not indexed 2 studies",
    },
    Reason.UNCERTAIN: {
        "C-FIND": "COUNTS MAY BE TOO LOW",
        "QIDO-RS": "Counts may be too low",
        "find": "counts with ≥ may be too low",
    },
    Reason.LOCKED: {
        "C-FIND": "LOCKED STUDIES MAY MATCH",
        "QIDO-RS": "Locked studies may match",
        "list": "2 studies that may match are withheld here",
        "find": "This node withholds 2 studies",
        "priors on the page": "2 studies that may match are withheld here",
        "priors": "This node withholds 2 studies",
    },
    Reason.LOST: {
        "C-FIND": "LOST STUDIES MAY MATCH",
        "QIDO-RS": "Lost studies may match",
        "list": "Sued has lost images",
        "find": "Sued has lost images of 2 studies",
        "priors on the page": "Sued has lost images",
        "priors": "Sued has lost images of 2 studies",
    },
}
"""The words of each way in. No order hides a prior, and the page marks each uncertain count."""

ANSWERS = {
    Reason.TRUNCATED: {"status": Status.TRUNCATED},
    Reason.MISSING: {"status": Status.BUSY},
    Reason.UNINDEXED: {"unindexed": 2},
    Reason.LOCKED: {"locked": 2},
    Reason.LOST: {"lost": 2},
}


@pytest.fixture
async def history(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield History(mesh, await mesh.founder(issuer="NORD"), tmp_path)


def plant(monkeypatch, member, *reasons):
    """Let each report have these reasons for a member."""

    def changed(report, reason):
        if reason is Reason.WITHHELD:
            return replace(report, limits=ReaderLimits((), (member,), is_named=False))
        if reason is Reason.UNCERTAIN:
            return replace(report, cancelled=True)
        values = ANSWERS.get(reason, {})
        members = (replace(one, **values) if one.node == member else one for one in report.members)
        return replace(report, members=tuple(members))

    async def explained(_finder, _query, report):
        for reason in reasons:
            report = changed(report, reason)
        return report

    async def no_further_rows(_pages):
        raise Unavailable("The link has failed.")

    monkeypatch.setattr(Finder, "_explained", explained)
    monkeypatch.setattr(RowPages, "next", no_further_rows)


async def said(node, folder, study_uid):
    """What each way in says about the Patient ID 7, and about a study's priors."""
    async with running_server(node.service, issuer="NORD") as server, server.associate() as viewer:
        *_, final = await find(viewer, Level.STUDY, [(PATIENT_ID, ("7",))])
    (folder / "qido").mkdir()
    async with web_client(node.service, folder / "qido") as web:
        answer = await web.get("/studies?PatientID=7", "*/*")
    staff = await browser(node.service, folder)
    address = (await staff.post("/studies", {"text": "7"})).headers["location"]
    events = await staff.get(address.replace("/studies", "/studies/found"))
    pages = [
        await staff.get(f"/patients/{study_uid}"),
        await staff.get(f"/timeline/{study_uid}"),
    ]
    client = await client_of(node)
    with warnings.catch_warnings(action="ignore", category=IncompleteWarning):
        found = await call(client.find, PatientID="7")
        priors = await call(client.priors, study_uid)
    return {
        "C-FIND": [final.comment],
        "QIDO-RS": [answer.headers.get("warning", "")],
        "list": [json.loads(events.body.splitlines()[-1])["state"]],
        "find": [await command(node, "find", "7"), " ".join(found.gaps)],
        "priors on the page": [page.body.decode() for page in pages],
        "priors": [await command(node, "patient", "priors", study_uid), " ".join(priors.gaps)],
    }


async def document_of(node, *words):
    """The JSON document of a command. The nodes of this process log to the same stream."""
    printed = await command(node, *words, "--json")
    return json.JSONDecoder().raw_decode(printed, re.search(r"(?m)^\{", printed).start())[0]


def unnamed(reason, answers):
    """The answers of the ways in that can name a reason, and do not."""
    return [
        (way, text)
        for way, words in WORDS[reason].items()
        for text in answers[way]
        if words not in " ".join(text.split())
    ]


@pytest.mark.expensive
@pytest.mark.parametrize("reason", Reason)
async def test_each_way_in_names_a_reason(history, monkeypatch, reason):
    nord = history.nord
    sued = await history.mesh.member("Sued", nord, issuer="SUED")
    is_ordered = reason is Reason.OTHER_NAME
    await history.play("exam anna, order karl, exam karl" if is_ordered else "exam anna")
    plant(monkeypatch, sued.context.node, reason)
    assert not unnamed(reason, await said(nord, history.folder, max(history.names)))
    document = await document_of(nord, "find", "7")
    assert [shortfall["reason"] for shortfall in document["shortfalls"]] == [reason]


@pytest.mark.expensive
async def test_a_missing_clinic_hides_no_other_reason_except_in_c_find(history, monkeypatch):
    sued = await history.mesh.member("Sued", history.nord, issuer="SUED")
    await history.play("exam anna")
    plant(monkeypatch, sued.context.node, Reason.MISSING, Reason.LOCKED, Reason.LOST)
    answers = await said(history.nord, history.folder, max(history.names))
    assert not unnamed(Reason.MISSING, answers)
    for reason in (Reason.LOCKED, Reason.LOST):
        assert unnamed(reason, answers) == [("C-FIND", "INCOMPLETE 1/2")]


@pytest.mark.parametrize(
    ("reason", "words"),
    [(Reason.MISSING, "SILENT"), (Reason.WITHHELD, "NAME"), (Reason.LOST, "LOST STUDY")],
)
async def test_a_retrieval_that_finds_nothing_names_the_reason(history, monkeypatch, reason, words):
    sued = await history.mesh.member("Sued", history.nord, issuer="SUED")
    plant(monkeypatch, sued.context.node, Reason.UNCERTAIN, reason)  # its budget has ended
    with pytest.raises(RetrievalFailed, match=words):
        await retrieved(history.nord, "7")


@pytest.mark.expensive
@pytest.mark.parametrize("clinic", ["with another one", "alone", "with a restricted patient"])
async def test_a_lost_prior_is_named_for_its_patient_alone(history, clinic):
    nord = history.nord
    if clinic != "alone":
        await history.mesh.member("Sued", nord, issuer="SUED")
    await history.play("others, exam anna, exam anna, order anna")
    lost, kept = sorted(history.names)
    if clinic == "with a restricted patient":
        await nord.service.restrictions.restrict("7")
    archive = nord.context.archive
    (entry,) = archive.study_entries(lost)
    path, offset, _ = stored_file(archive, entry.root)
    content = bytearray(path.read_bytes())
    content[offset + 20] ^= 1
    path.write_bytes(content)
    with pytest.raises(Damaged):
        archive.verify(entry.root, entry.transfer_syntax)
    for way, texts in (await said(nord, history.folder, kept)).items():
        assert all("lost images" in text or "lost studies" in text.lower() for text in texts), way
    staff = await browser(nord.service, history.folder / "reception")
    assert b"Priors may be missing. Nord has lost images" in (await staff.get("/scheduled")).body
    priors = await document_of(nord, "patient", "priors", kept)
    assert priors["shortfalls"] == [{"reason": "lost", "clinic": "Nord", "studies": 1}]
    assert (priors["missing"], priors["uncovered"]) == ([], [])
    found = (await document_of(nord, "find"))["matches"]
    other = next(m["attributes"] for m in found if m["attributes"]["PatientID"] != "7")
    priors = await document_of(nord, "patient", "priors", other["StudyInstanceUID"])
    assert priors["shortfalls"] == []
