"""Adds the prefetch of priors to a node."""

from functools import partial

from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.features.migration.migration import Migration
from meshpacs.features.prefetch.kept_searches import KeptSearches
from meshpacs.features.prefetch.prefetcher import Prefetcher
from meshpacs.features.prefetch.scheduled_names import ScheduledNames
from meshpacs.features.prefetch.worklist import appointments
from meshpacs.node.core.home import Home
from meshpacs.node.service import NodeService


def set_up(node: NodeService, migration: Migration) -> Prefetcher:
    is_restricted = node.erasures.is_restricted

    def is_closed(uid: str) -> bool:
        """Whether a study is restricted, even if emergency access has opened it."""
        return is_restricted(uid) or any(
            study.study_uid == uid for study in node.emergency_state.borrowed()
        )

    kept = KeptSearches(
        node.context, node.finder, node.id_searches, node.recipients.secret_patients, is_closed
    )
    prefetcher = Prefetcher(
        node.context, node.patients, node.recipients, is_restricted, node.fetcher,
        node.prefetch_links, node.audit,
        ScheduledNames(node.finder, node.naming, node.decisions), node.decisions, kept,
    )  # fmt: skip

    def note_stored(study_uid: str) -> None:
        if not migration.brings(study_uid):  # not every PACS names the originator of a C-MOVE
            prefetcher.note_arrival(study_uid)

    node.context.events.stored.append(note_stored)
    node.decisions.follow(prefetcher.reconcile)
    node.decisions.follow(kept.reconcile, Home.kept_searches)
    node.hooks.pinned += (prefetcher.kept, kept.studies)
    return prefetcher


async def run_prefetch(node: NodeService, prefetcher: Prefetcher, worklist: Worklist) -> None:
    """Prefetch the priors of the worklist's patients and of new studies, until cancelled."""
    await prefetcher.run(partial(appointments, worklist, node))
