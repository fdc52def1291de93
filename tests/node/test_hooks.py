"""A node with its servers fills every hook, and its parts hear of things in the intended order.

A default that does nothing hides a lost line, so these tables name whatever fills a hook.
"""

from functools import partial

import pytest

from meshpacs import daemon
from meshpacs.common.structs import asdict
from meshpacs.common.workers import Worker
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.hooks import Hooks, Listeners
from meshpacs.node.service import NodeService
from tests.node.whole_nodes import ANY_PORT, local_mesh

HOOKS = {
    "before_serving": "QuestionExchange.start Forwarding.load announce_proposals file_results",
    "tasks": "Collections.run",
    "workers": """
        s3_transfers s3_cache image_checks image_repair manifest_recovery backups member_monitor
        path_monitor health_assessment reports report_needs old_reviews question_messages
        question_fetches question_alerts results proposals
    """,
    "at_stop": "Reviews.close ForwardingStore.close",
    "store_hook": "Migration",
    "receiving": "Intake.receiving",
    "in_worklist_folder": "scheduled_studies",
    "sent_results": "Outbox.count_filed",
    "forwarded_to": "ForwardingStore.destinations",
    "released": "SentStudies",
    "deletion_checks": "Forwarding.check_not_due",
    "open_work": """
        Sources.originals_in_use ReportStore.studies ReportStore.studies Outbox.unsent_studies
    """,
    "pinned": "Prefetcher.kept KeptSearches.studies Arrivals.kept Shares.studies",
    "on_failed_transfer": "PathMonitor.note_failed_transfer",
    "is_clock_wrong": "MemberMonitor.is_own_clock_wrong",
    "lacks_confined": "lacks_confined",
    "addendum_waits": "Submissions.addendum_waits",
    "report_needs": "needs_to_state",
    "asked_about": "Questions.study_uids",
    "serve_viewer": "Viewers.serve",
}

EVENTS = {
    "stored": "note_stored",
    "used": "RestrictedCopies.get_from_owners Replicator._note_used",
    "opened": "Compaction.note_retrieval Replicator._note_opened",
    "deleted": """
        NodeDecisions.note_deleted AuditLog.note_removed Replicator._note_deleted
        Migration._note_deleted Prefetcher._note_deleted Sources.withdraw_deleted
    """,
    "erased": "AuditLog.note_removed Replicator._note_erased",
    "erasures_applied": "Replicator._forget_erased",
    "parts_erased": "Migration._note_erased",
    "moved": "Measurements.follow_move Intake.note_moved",
    "restored": "Replicator._note_restored",
    "restricted": "Replicator._note_restricted",
    "ordered": "ReportNeeds._reopen",
    "asked_about": "ReportNeeds._reopen",
}

OTHERS = {
    "notes": """
        _wake(decisions) ErasedCopies.apply Restrictions.apply_new OptOuts.apply_new
        Consents.apply_new _wake(list_notes) EarlierCopies.apply_new Corrections.use_soon
        Submissions._submit_soon ProposalWatcher._note_removals apply
    """,
    "stores": """
        LinkedPatients.reconcile AbsentPatients.reconcile reconcile_entries
        PerformedSteps.reconcile PracticeStore.reconcile
        WorkItems.reconcile KeptSearches.reconcile Reviews.reconcile Submissions.reconcile
        Questions.reconcile ProposalWatcher.reconcile Filing.reconcile
    """,
    "other followers": "Prefetcher.reconcile Collections.look_again Forwarding.reconcile",
    "gate": "ErasedCopies.wait_hidden Rejections.wait_applied ReturnedParts.wait_erased",
    "checks": """
        Results.problems Rejections.problems S3Service.problems ImageRepair.problems missing_issuer
        Replicator.policy_problems Migration.problems BackupSchedule.problems Collections.problems
        Notifier.problems MemberActivity.problems SetBack.problems RestoredHome.problems
        BackgroundDeletion.problems OwnStudies.problems
        Absences.forecast Gaps.problems <lambda> <lambda>
        holders_without_archive unknown_members retirement_note shared_issuer former_issuer
        damaged_images backup_age replaced_archive unsent_entries databases_on_share two_patients
        Emergencies.problems Handovers.problems Consents.problems only_copies Compaction.problems
        Submissions.problems OptOuts.problems DisputedStudies.problems LockedStudies.problems
        LockedStudies.notices SentStudies.problems GdtFolder._problems Forwarding.problems
        TokenFile.problems UserFile.problems _key_problems AeRegistry.problems Worklist.problems
        AccessControl.problems AccessControl.refused_devices problems
    """,
    "retries": "GdtRequests._retry Receiver._retry",
    "may reject": "AeRegistry.may_reject",
    "links": "MemberMonitor",
    "notify": "Notifier.send",
}
"""What is filled outside of `hooks.py`."""


@pytest.fixture
async def node(tmp_path, monkeypatch, nursery):
    """The node of `meshpacs up`, in this process."""

    async def serve(*, task_status):
        monkeypatch.setattr(daemon, "_report_ready", lambda node, *_: task_status.started(node))
        config = ConfigFile(nord.home.config, flags)
        await daemon._serve_once(nord.home, config, (), daemon.Process())

    monkeypatch.setattr(daemon, "collect_seldom", lambda: None)
    flags = {"dicom_listen": ANY_PORT, "http_listen": ANY_PORT[0], "web_listen": ANY_PORT[0]}
    flags |= {"discover": False, "map_port": False}
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
    nord.found_mesh()
    return await nursery.start(serve)


def name(filler):
    if isinstance(filler, partial):
        workers = (f"({value.name})" for value in filler.args if isinstance(value, Worker))
        return name(filler.func) + "".join(workers)
    if isinstance(filler, Worker):
        return filler.name
    if hasattr(filler, "__self__"):
        return f"{type(filler.__self__).__name__}.{filler.__name__}"
    return getattr(filler, "__name__", type(filler).__name__)


def names(hook):
    fillers = hook._listeners if isinstance(hook, Listeners) else hook
    return [name(filler) for filler in (fillers if isinstance(fillers, list) else [fillers])]


def split(table):
    return {hook: fillers.split() for hook, fillers in table.items()}


async def test_a_node_with_its_servers_fills_every_hook_and_keeps_the_order(node):
    hooks = asdict(node.hooks)
    assert [hook for hook, default in asdict(Hooks()).items() if hooks[hook] == default] == []
    assert {hook: names(value) for hook, value in hooks.items()} == split(HOOKS)

    events = asdict(node.context.events).items()
    heard = {event: names(value) for event, value in events if isinstance(value, list | Listeners)}
    assert all(heard.values())
    assert heard == split(EVENTS)

    others = {
        "notes": [listener for _, listener in node.note_exchange._listeners],
        "stores": list(node.decisions._stores),
        "other followers": node.decisions._others,
        "gate": node.gate.pending,
        "checks": [entry.check for entry in node.context.checks._entries],
        "retries": list(node.practice_store.refused.retries.values()),
        "may reject": node.rejections._may_reject,
        "links": node.context.connections.watcher,
        "notify": node.collections.notify,
    }
    assert {hook: names(value) for hook, value in others.items()} == split(OTHERS)


async def test_the_core_alone_fills_no_hook_and_its_defaults_report_nothing(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        core = (await mesh.founder(kind=NodeService)).service
        assert core.hooks == Hooks()
        assert await core.hooks.forwarded_to(["1.2"]) == ()
        assert (await core.hooks.sent_results(["1.2"])).studies == 0
        assert await core.orders.in_worklist() == []
