"""Adds the search for damaged images, lost manifests and lost studies to a node."""

from functools import partial

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.node.audit.syslog import unsent_entries
from meshpacs.node.patients.checks import missing_issuer
from meshpacs.node.search.finder import ask_everyone
from meshpacs.node.service import NodeService
from meshpacs.operation.backup.backup import image_sources
from meshpacs.operation.repair.image_repair import ImageRepair
from meshpacs.operation.repair.manifest_recovery import manifest_worker
from meshpacs.operation.repair.own_studies import OwnStudies
from meshpacs.operation.repair.scrubbing import Scrubbing, damaged_images


def set_up(node: NodeService) -> tuple[ImageRepair, Scrubbing, OwnStudies]:
    context = node.context
    services = node.fetch_services
    repair = ImageRepair(
        context, node.fetcher, node.prefetch_links.dial, partial(image_sources, context.home),
        node.member_sources.sent_in_part,
    )  # fmt: skip
    scrubbing = Scrubbing(context, repair)
    own_studies = OwnStudies(
        context, services, partial(ask_everyone, context), node.ownership, node.restricted_copies
    )
    add_damage_check = partial(context.checks.add, kind=ProblemKind.DAMAGED_IMAGE)
    add_damage_check(repair.problems, in_thread=True, before=missing_issuer)
    add_damage_check(partial(damaged_images, context), before=unsent_entries)
    context.checks.add(
        own_studies.problems, kind=ProblemKind.RESTORE, before=node.absences.forecast
    )
    node.hooks.workers += scrubbing.worker, repair.worker, manifest_worker(node)
    return repair, scrubbing, own_studies
