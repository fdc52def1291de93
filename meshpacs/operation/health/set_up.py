"""Adds status, health reports, the monitoring of members, and alerts to a node."""

from functools import partial
from math import inf

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.node.patients.checks import two_patients
from meshpacs.node.service import NodeService
from meshpacs.operation.health.clinics_health import ClinicsHealth
from meshpacs.operation.health.disks import databases_on_share
from meshpacs.operation.health.health_reporter import HealthReporter
from meshpacs.operation.health.health_sharing import HealthSharing
from meshpacs.operation.health.history import MeshHistory
from meshpacs.operation.health.member_monitor import MemberMonitor
from meshpacs.operation.health.notifier import Notifier
from meshpacs.operation.health.only_copies import only_copies
from meshpacs.operation.health.path_monitor import PathMonitor
from meshpacs.operation.health.path_probe import PathProber
from meshpacs.operation.health.ping import Pinger
from meshpacs.operation.health.query_path import QueryPath
from meshpacs.operation.health.status_reporter import StatusReporter


def set_up(node: NodeService) -> tuple[
    MemberMonitor, PathMonitor, Pinger, StatusReporter, HealthReporter, HealthSharing,
    ClinicsHealth, MeshHistory, QueryPath, Notifier,
]:  # fmt: skip
    """`daemon.py` starts the workers that only a node with a process of its own has."""
    context = node.context
    network = node.network
    monitor = MemberMonitor(context, node.disk_monitor.last, network.connector, network.dialer)
    node.hooks.is_clock_wrong = monitor.is_own_clock_wrong
    prober = PathProber(context, network.dialer)
    paths = PathMonitor(context, monitor, prober)
    node.hooks.on_failed_transfer.append(paths.note_failed_transfer)
    pinger = Pinger(context, node.membership, monitor, paths, prober, network.punches)
    status = StatusReporter(
        context, node.membership, node.disk_monitor, node.relays, node.commitments, monitor, paths,
        node.attendances.absent_hours,
    )  # fmt: skip
    health = HealthReporter(context, status, node.copies, node.erasures)
    sharing = HealthSharing(context, health, monitor)
    clinics = ClinicsHealth(context, status, health, sharing, monitor)
    history = MeshHistory(context, status, node.copies, monitor.outages)
    query_path = QueryPath(context)
    notifier = Notifier(
        lambda: context.config.config, health.report, context.home.notified, clinics.last_known
    )
    add_check = context.checks.add
    add_check(notifier.problems, kind=ProblemKind.ALERTS, before=node.activity.problems)
    add_check(partial(databases_on_share, context), in_thread=True, before=two_patients)
    add_check(
        partial(only_copies, context, node.ownership, node.recipients),
        kind=ProblemKind.NO_BACKUP,
        limit_s=inf,  # it takes long in a large archive, and its alert must not be left out
        before=node.erased_copies.compaction.problems,
    )
    node.hooks.workers += (monitor.worker, paths.worker, sharing.assessor)
    return monitor, paths, pinger, status, health, sharing, clinics, history, query_path, notifier
