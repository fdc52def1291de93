"""docs/json-output.md and docs/admin-api.md name every JSON key, every state and every route."""

import ast
import re
from enum import StrEnum
from pathlib import Path

import pytest
from msgspec.structs import fields

import command_reference
from json_documents import DOCUMENTS
from meshpacs.archive.disk_monitor import DiskState
from meshpacs.archive.file_import.views import ImportSummary
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.patient_id import PatientId
from meshpacs.common.problems import Problem
from meshpacs.features.practice_software.model.results import ResultView
from meshpacs.features.practice_software.waiting import DismissedView, RetriedView, WaitingView
from meshpacs.mesh.transport.metrics import CounterView
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.corrections.views import (
    ConflictView,
    CorrectedStudyView,
    DifferenceView,
    PatientCorrectionView,
    UncorrectableView,
    UnlinkedView,
    VersionsView,
)
from meshpacs.node.erasure.reasons import EraseReason, HoldReason
from meshpacs.node.erasure.views import DeleteView, EraseView, ErasureView, HoldView, TracesView
from meshpacs.node.membership.views import AwayView, DepartureView, InviteView
from meshpacs.node.patients.views import LinkView, PatientLink, PatientView
from meshpacs.node.replication.views import (
    CopiesView,
    CopyMemberView,
    DiskExportView,
    DiskImportView,
    Risk,
    StudyAtRisk,
)
from meshpacs.node.storage_commitment import CommitmentsView, TransactionView
from meshpacs.node.study_state.views import (
    CopyState,
    CopyView,
    OwnerView,
    ReceiptState,
    ReceiptView,
    StudyStateView,
)
from meshpacs.node.worklist.announced_changes import Proposal
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.operation.health.views import (
    ArchiveView,
    HealthView,
    PeerState,
    PeerView,
    QueryCopyView,
    QueryTraceView,
    RosterView,
    StatusView,
)
from meshpacs.query.query import MemberAnswer, Status

PAGE = "".join(
    (Path(__file__).parents[2] / "docs" / name).read_text(encoding="utf-8")
    for name in ("json-output.md", "admin-api.md")
)
WORDS = set(re.findall(r"[a-z_0-9]+", " ".join(re.findall(r"`([^`]+)`", PAGE))))


@pytest.mark.parametrize(
    "view",
    [
        StatusView, Problem, ArchiveView, RosterView, ConfigView, PeerView, ConflictView,
        DeleteView, FetchDone, ImportSummary, InviteView, MemberAnswer, CounterView, QueryTraceView,
        QueryCopyView, CommitmentsView, TransactionView, AwayView, CopiesView, CopyMemberView,
        StudyStateView, OwnerView, CopyView, EraseView, ErasureView, ReceiptView, HoldView,
        DepartureView, DiskExportView, DiskImportView,
        VersionsView, DifferenceView, TracesView,
        HealthView, PatientId, PatientLink, PatientView, LinkView, UnlinkedView,
        PatientCorrectionView, CorrectedStudyView, UncorrectableView,
        WaitingView, DismissedView, RetriedView, RefusedMessage, Proposal, ResultView,
        StudyAtRisk,
    ],
)  # fmt: skip
def test_every_key_is_documented(view: type) -> None:
    missing = {field.name for field in fields(view)} - WORDS - {"names"}
    assert not missing


def test_every_command_that_prints_json_has_a_document() -> None:
    usages = [line for line in command_reference.lines() if re.match(r"Usage: .*--json", line)]
    name = re.compile(r"[a-z][a-z0-9-]*(?: [a-z][a-z0-9-]*)*")
    commands = {name.findall(usage.removeprefix("Usage: `meshpacs"))[0] for usage in usages}
    headings = ", ".join(heading for group in DOCUMENTS.values() for heading in group)
    assert "dicom ae add" in commands
    assert commands == set(re.findall(rf"(?:^|, )({name.pattern})", headings))


def test_every_key_that_a_command_writes_into_its_answer_is_documented() -> None:
    answers = [
        call.args[0]
        for file in (Path(__file__).parents[2] / "meshpacs" / "cli").rglob("*.py")
        for call in ast.walk(ast.parse(file.read_text(encoding="utf-8")))
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "Answer"
    ]
    parts = [part for answer in answers for part in ast.walk(answer) if isinstance(part, ast.Dict)]
    keys = {key.value for part in parts for key in part.keys if isinstance(key, ast.Constant)}
    assert "restarted" in keys
    assert not keys - WORDS


@pytest.mark.parametrize(
    "kind", [Status, PeerState, DiskState, CopyState, ReceiptState, EraseReason, HoldReason, Risk]
)
def test_every_state_is_documented(kind: type[StrEnum]) -> None:
    assert all(f"`{member.value}`" in PAGE for member in kind)


def test_every_route_that_the_code_uses_is_documented() -> None:
    for file in (Path(__file__).parents[2] / "meshpacs").rglob("*.py"):
        for route in re.findall(r'"(/v1/[^"?{]+)"', file.read_text(encoding="utf-8")):
            assert f" {route}`" in PAGE
