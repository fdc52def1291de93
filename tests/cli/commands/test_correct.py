"""`meshpacs correct` shows what changes, and changes it only after a person has agreed."""

import json
from unittest.mock import AsyncMock

import pytest

from meshpacs.node.corrections.views import (
    CorrectedStudyView,
    DifferenceView,
    PatientCorrectionView,
    UncorrectableView,
)
from tests.cli.served_node import served
from tests.dataset.small_files import tag_of
from tests.node.fake_node_service import FakeNodeService


class Corrections:
    """Remembers what was corrected."""

    def __init__(self):
        self.corrected = []
        self.studies = (
            CorrectedStudyView(
                "1.2", "20261103", "Knee", 2, (DifferenceView("PatientSex", "F", ""),)
            ),
        )

    async def correct(self, study_uid, patient, values, part, *, confirmed):
        self.part = part
        if confirmed:
            self.corrected.append((study_uid, patient, values))
        return PatientCorrectionView(
            self.studies, (UncorrectableView("1.3", ("Sued",)),), 1, confirmed
        )


@pytest.fixture
def corrections():
    return Corrections()


@pytest.fixture
def node(tmp_path, corrections):
    mesh = FakeNodeService()
    mesh.patient_corrections = corrections
    mesh.locked_studies = AsyncMock(**{"withdraw.return_value": None})
    with served(tmp_path / "home", mesh) as running:
        yield running


def test_nothing_changes_until_a_person_has_seen_what_will(node, corrections):
    command = "correct", "1.2", "--sex", "f"
    refused = node.run(*command, answer="n\n")
    assert "Study 1.2: 2026-11-03, Knee, 2 images" in refused.output
    assert "PatientSex: F (was empty)" in refused.output
    assert "Only Sued can correct the study 1.3." in refused.output
    assert "1 other study keeps another name" in refused.output
    assert corrections.corrected == []
    assert "1 study changed." in node.run(*command, answer="y\n").stdout
    assert corrections.corrected == [("1.2", "", {tag_of("PatientSex"): "F"})]


def test_programs_get_the_document_without_a_question(node, corrections):
    done = json.loads(node.run("correct", "--patient", "7", "--undo", "--yes", "--json").stdout)
    assert done["corrected"]
    assert corrections.corrected == [("", "7", None)]
    corrections.studies = ()
    assert "Nothing changes" in node.run("correct", "1.2", "--undo", "--yes").stdout


def test_series_and_instances_reach_the_node(node, corrections):
    node.run("correct", "1.2", "--series", "1.2.3", "--instance", "1.2.4.1", "--sex", "F", "--yes")
    assert (corrections.part.series, corrections.part.instances) == (("1.2.3",), ("1.2.4.1",))


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (("--sex", "F"), "Name a study"),
        (("1.2",), "Use --name"),
        (("1.2", "--undo", "--sex", "F"), "only --undo"),
        (("1.2", "--sex", "X"), "not a DICOM value for sex"),
    ],
)
def test_what_cannot_be_meant_is_refused(node, corrections, options, problem):
    refused = node.run("correct", *options)
    assert problem in str(refused.exception)
    assert corrections.corrected == []
