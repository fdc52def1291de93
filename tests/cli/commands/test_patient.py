"""`meshpacs patient` shows whose numbers are linked, and asks before it links them."""

import json
from types import SimpleNamespace

import pytest

from meshpacs.common.structs import replace
from meshpacs.node.corrections.views import UnlinkedView
from meshpacs.query.matching import Matcher
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import Rules
from tests.cli.served_node import served
from tests.dataset.small_files import tag_of
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import NORD


def study(number, issuer):
    texts = {
        "PatientID": number, "IssuerOfPatientID": issuer, "PatientName": "Muster^Anna",
        "PatientBirthDate": "19700101", "StudyInstanceUID": f"1.{len(number)}",
    }  # fmt: skip
    return Match({tag_of(name): (text,) for name, text in texts.items()}, (NORD,))


@pytest.fixture
def node(tmp_path):
    matches = study("4711", "NORD"), study("K-8", "SUED")
    found = QueryResult(matches, None, truncated=False, unresolved=0)
    mesh = FakeNodeService(found=found, links_file=tmp_path / "patients.json")

    async def search(query, *, local_only=False, names_patient=False):
        matcher = Matcher(query, Rules())
        return replace(found, matches=tuple(m for m in matches if matcher.matches(m.record)))

    async def unlink(patient_id, by):
        removed = await mesh.match_decisions.take_back(
            mesh.match_decisions.links_with(patient_id).__contains__, by
        )
        return UnlinkedView(
            removed=removed, studies=("1.4",), taken_along=2, studies_to_check=("1.5",),
            results_withdrawn=True, entries_to_check=("A4",),
        )  # fmt: skip

    mesh.patients.search = search
    mesh.linked_patients = SimpleNamespace(unlink=unlink)
    with served(tmp_path / "home", mesh) as running:
        yield running


def test_numbers_are_linked_after_a_person_has_seen_whose_they_are(node):
    refused = node.run("patient", "link", "4711", "K-8^^^SUED", answer="n\n")
    assert "K-8^^^SUED: Muster, Anna, born 1970-01-01, 1 study" in refused.output
    assert "No Patient IDs are linked." in node.run("patient", "links").stdout

    linked = node.run("patient", "link", "4711", "K-8^^^SUED", answer="y\n")
    assert "4711^^^NORD and K-8^^^SUED are one person." in linked.stdout
    assert "4711^^^NORD = K-8^^^SUED" in node.run("patient", "links").stdout
    (link,) = json.loads(node.run("patient", "links", "--json").stdout)["links"]
    assert link["second"] == {"number": "K-8", "issuer": "SUED"}

    said = node.run("patient", "unlink", "4711").stdout
    for each in ("Removed 1 link of 4711.", "1.4 has", "too: 2.", "1.5 was not", "withdraw", "A4"):
        assert each in said
    assert json.loads(node.run("patient", "links", "--json").stdout) == {
        "links": [],
        "rejected": [],
    }


def test_a_possible_prior_is_listed_confirmed_and_rejected(node):
    def relation():
        found = json.loads(node.run("patient", "priors", "1.4", "--json").stdout)
        return {each["study_uid"]: each["relation"] for each in found["studies"]}["1.3"]

    assert "meshpacs patient confirm 1.4 UID" in node.run("patient", "priors", "1.4").stdout
    assert "K-8^^^SUED" in node.run("patient", "confirm", "1.4", "1.3", answer="n\n").output
    assert relation() == "possible"
    assert "belong to one person" in node.run("patient", "confirm", "1.4", "1.3", "--yes").stdout
    assert relation() == "same"
    rejection = node.run("patient", "reject", "1.3", "1.4").stdout
    assert "different persons" in rejection
    assert "was sent to VIEWER" in rejection
    assert "K-8^^^SUED is not 4711^^^NORD" in node.run("patient", "links").stdout
    assert "may belong" in node.run("patient", "reject", "1.4", "1.3", "--undo").stdout
