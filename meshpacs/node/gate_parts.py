"""`GateParts` creates the parts that say what is decided, and then the gate, which asks them.

Each guard is a required argument of a constructor. The commands that change decisions need the
gate, so `parts.py` creates them afterwards.
"""

from functools import partial
from typing import NamedTuple

from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.key_requests import KeyRequests
from meshpacs.node.corrections.locked_studies import LockedStudies
from meshpacs.node.decisions.identity_notes import IdentityNotes
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.returned_studies import ReturnedStudies
from meshpacs.node.hiding.hiding import Hiding
from meshpacs.node.network import Network
from meshpacs.node.outgoing.gate import Gate, Rules
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.activity import MemberActivity
from meshpacs.node.readers.granting import Granting
from meshpacs.node.readers.grants import Grants
from meshpacs.node.readers.lists import ReaderLists
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.node.replication.attendances import Attendances
from meshpacs.node.replication.copy_permission import OfferCheck
from meshpacs.node.replication.excluded_studies import ExcludedStudies
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.restored.awaited_notes import AwaitedNotes
from meshpacs.node.restrictions.confined import ConfinedStudies
from meshpacs.node.restrictions.consent_coverage import RecordedConsents
from meshpacs.node.restrictions.covered_studies import CoveredStudies
from meshpacs.node.restrictions.earlier_copies import EarlierCopies
from meshpacs.node.restrictions.emergency_file import EmergencyFile
from meshpacs.node.restrictions.emergency_state import EmergencyState
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.opted_out_studies import OptedOutStudies
from meshpacs.node.restrictions.patient_studies import PatientStudies
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.restrictions.table import DecisionTable
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.storage_commitment import CommitmentStore
from meshpacs.node.worklist.work_items import WorkItems
from meshpacs.transcoding.worker_pool import DecoderPool, Transcoder


class Stores(NamedTuple):
    """The open files of a home beside its archive."""

    commitments: CommitmentStore
    notes: NoteStore
    restriction_table: DecisionTable
    emergencies: EmergencyFile
    work_items: WorkItems
    unreleased: UnreleasedStudies


class GateParts:
    """The first parts of a node. None of them refers to a part of `NodeParts`."""

    def __init__(self, network: Network, stores: Stores) -> None:
        self.network = network
        self.context = context = network.context
        self.hooks = context.hooks
        self.revision = context.revision
        self.membership = network.membership
        self.commitments = stores.commitments
        self.work_items = stores.work_items
        self.stores = stores
        self._create_ownership(context, stores.notes)
        self._create_recipients(context, stores)
        self._create_readers(context, stores.notes)
        self._create_corrections(context)
        self._create_gate(context)

    def _create_ownership(self, context: NodeContext, notes: NoteStore) -> None:
        archive = context.archive
        self.manifest_store = ManifestStore(
            context.node,
            archive,
            self.network.crypto,
            context.roster.head,
            notes.erased,
            lambda uid: archive.hidden.files(notes.digest(uid).hex()),
            context.knows_competing_manifests,
        )
        self.ownership = Ownership(context, self.manifest_store, notes)
        self._returned = ReturnedStudies(context, notes)
        # Set late: the archive is opened first, and both of these read it.
        archive.visibility.erased_origins = self.ownership.erased_origins
        archive.visibility.returned = self._returned.withheld
        self.note_exchange = NoteExchange(context, notes, self.ownership.all_owners)

    def _create_recipients(self, context: NodeContext, stores: Stores) -> None:
        """Create the parts that say which studies their owners withhold, and from whom."""
        table = stores.restriction_table
        notes = stores.notes
        ownership = self.ownership
        self.patient_links = PatientLinks(context.home.patient_links_file)
        self._identities = IdentityNotes(context, self.note_exchange, ownership)
        self._resolver = resolver = PatientStudies(
            context, table, notes, ownership, self.patient_links, self._identities
        )
        covered = partial(CoveredStudies, context, table, notes, ownership, resolver)
        self._covered_for_care = covered(Restrictions.PURPOSE, Restrictions.STUDY_ACT)
        self._covered_for_research = covered(OptOuts.PURPOSE, OptOuts.STUDY_ACT)
        self._opted_out = OptedOutStudies(context, notes, self._covered_for_research)
        self.emergency_state = EmergencyState(stores.emergencies, notes)
        self._recorded_consents = RecordedConsents(
            context, table, resolver, self.patient_links, notes
        )
        self.confined = ConfinedStudies(context, table, ownership)
        self.earlier_copies = EarlierCopies(
            context, table, self.note_exchange, ownership, self.confined
        )
        self._grants = Grants(context)
        self.recipients = Recipients(
            context, notes, resolver, self._covered_for_care, self.emergency_state, self._opted_out,
            self._recorded_consents, stores.unreleased, self.confined, self.earlier_copies,
            self._grants,
        )  # fmt: skip

    def _create_readers(self, context: NodeContext, notes: NoteStore) -> None:
        """Create the parts that say which clinic may read what, and the audit log."""
        ownership = self.ownership
        lists = ReaderLists(context, ownership, lambda: len(notes.table.notes))
        self.access = access = ReadAccess(
            context, lists, self._grants, ownership, self.earlier_copies.kept_from
        )
        self.audit = AuditLog(
            context.home.audit_log,
            context.config.config.name,
            context.executor,
            notes,
            context.node,
            may_name=partial(access.may_read, context.node, also_absent=True),
        )
        self.granting = Granting(context, access, ownership, self.audit)
        self.activity = MemberActivity(context, access, self.granting, ownership, self.audit)
        self.naming = PatientNaming(
            context, access, self.granting, ownership, self.recipients.secret_patients
        )
        self.hiding = Hiding(context, self.naming)

    def _create_corrections(self, context: NodeContext) -> None:
        """Create the parts that apply corrections, and lock a study while one cannot be read."""
        exchange = self.note_exchange
        self.holds = LegalHolds(context, exchange, self.audit)
        self.corrections = Corrections(
            context, exchange, self.holds, self.ownership, self.access, self.audit
        )
        self._key_requests = KeyRequests(context, exchange, self.corrections)
        self.locked_studies = LockedStudies(
            context, exchange, self.corrections, self._key_requests, self.audit
        )

    def _create_gate(self, context: NodeContext) -> None:
        self._replication = replication = ReplicationState()
        self.attendances = Attendances(context, replication)
        self.awaited_notes = AwaitedNotes(context, self.note_exchange, self.attendances)
        self._offer_check = OfferCheck(context, self.access, self.ownership, replication)
        self._excluded = ExcludedStudies(context, self.ownership, replication)
        self._decoders = DecoderPool()
        self.transcoder = Transcoder(self._decoders)
        self.gate = Gate(
            context.executor,
            self.transcoder,
            self.audit,
            context.names,
            self.access,
            self.activity,
            rules=Rules(
                restored_home=self.awaited_notes.withheld,
                decisions=self.recipients.withheld,
                excluded_holder=self._excluded.withheld,
            ),
            check_current=self.awaited_notes.check,
            wait_for_key=self.locked_studies.wait_for_key,
            ask_for_consent=self.earlier_copies.ask_now,
        )
