"""Decides which signed corrections apply to a study at this clinic (PROTOCOL 11.7).

Every owner of a study can correct it for the whole mesh, with one exception. A *co-owner* has
another issuer and the same instances as this clinic, as after the import of a CD. Its corrections
speak of its own patients, so they do not change the instances that both clinics own. The rest of
its part gets this clinic's patient, unless it is somebody else's (`versions/own_patient.py`). A
clinic that is no owner does the same with the patient of the version that it shows.

A study is *locked* while this node lacks the key of a correction that binds it. Its rules then stay
as they are, and nobody sees it (`locked_studies.py`).

Once a clinic has erased its whole part, no manifest shows whether it was a co-owner. If its issuer
differs, an owner keeps those of its corrections that it has applied, and applies no others.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.absent_records import TAGS as RECORD_TAGS
from meshpacs.archive.index.stored_corrections import (
    MAX_RULES,
    Correction,
    Rule,
    for_attachments,
    read_rule,
)
from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, Record
from meshpacs.mesh.fetching.manifest import Manifest, shares, union
from meshpacs.mesh.signed_notes.study_notes import ERASURES, Act, SignedNote, origin_of, parts_of
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.signed_notes.store import NoteStore


class SignedRule(NamedTuple):
    """A `correct` note, and the rule that is sealed in it."""

    signed: SignedNote
    rule: Rule


def signed_rules(store: NoteStore, study_uid: str) -> list[SignedRule]:
    """All published corrections of a study, including ended ones."""
    found = []
    for signed in store.table.notes.about(store.digest(study_uid), Act.CORRECT):
        content = store.unseal(study_uid, signed.note.sealed)
        if content is not None and (rule := read_rule(content)) is not None:
            found.append(SignedRule(signed, rule))
    return found


def rules_in_force(
    store: NoteStore, study_uid: str, owners: Collection[NodeId] = ()
) -> list[SignedRule]:
    """A study's corrections that neither their signer, a founder nor one of `owners` has ended."""
    return [
        SignedRule(signed, rule)
        for signed, rule in signed_rules(store, study_uid)
        if _is_in_force(store, signed, owners)
    ]


def _is_in_force(store: NoteStore, signed: SignedNote, owners: Collection[NodeId]) -> bool:
    notes = store.table.notes
    enders = {notes.line_of(end.note.by)[-1] for end in notes.about(signed.digest, Act.END)}
    return not notes.ends(signed) and enders.isdisjoint(owners)


def unread_corrections(store: NoteStore, study_uid: str) -> list[SignedNote]:
    """A study's corrections whose key this node lacks, unless their signers have ended them."""
    notes = store.table.notes
    return [
        signed
        for signed in notes.about(store.digest(study_uid), Act.CORRECT)
        if not notes.ends(signed) and store.lacks_key(study_uid, signed)
    ]


def signing_owner(ownership: Ownership, signed: SignedNote) -> NodeId | None:
    """The owner that answers for a note; None if a founder's key has signed it."""
    return None if signed.by_founder else ownership.owner_of(signed.note.by)


def binding_rules(
    archive: Archive,
    store: NoteStore,
    node: NodeId,
    ownership: Ownership,
    study_uid: str,
    manifests: Collection[Manifest] = (),
) -> list[SignedRule]:
    """The corrections in force that bind this clinic. It may rely on or end only these."""
    binds = _binding_test(archive, store, node, ownership, study_uid, manifests)
    return [found for found in signed_rules(store, study_uid) if binds(*found)]


def _binding_test(
    archive: Archive,
    store: NoteStore,
    node: NodeId,
    ownership: Ownership,
    study_uid: str,
    manifests: Collection[Manifest],
) -> Callable[[SignedNote, Rule | None], bool]:
    """The test for the notes that bind this clinic. A note without its key has no rule.

    They are a founder's, its own, and those of the known owners that are no co-owners. A signer
    that no manifest names may be a co-owner: an importer need never get the other's manifest.
    """
    origins = {share.origin for manifest in manifests for share in shares(manifest)}
    if not manifests:
        origins = set(ownership.listed_origins(study_uid))
    co_owners = ownership.co_owners(study_uid, manifests)
    owners = {ownership.owner_of(origin) for origin in (node, *origins)} - co_owners.keys()
    # Until a rebuilt index has its manifests again, a copy must not show the wrong patient.
    are_unknown = (
        not origins and archive.manifests.may_be_lost() and not archive.own_entries(study_uid)
    )

    def binds(signed: SignedNote, rule: Rule | None) -> bool:
        is_entitled = are_unknown or signed.by_founder or signing_owner(ownership, signed) in owners
        if not (is_entitled and _is_in_force(store, signed, owners)):
            return False
        if not (erasures := _later_erasures(store, ownership, signed)):
            return True
        if ownership.owns(study_uid):
            # An erased part leaves its manifest, which then no longer shows it was a co-owner's.
            is_in_use = rule in archive.corrections.of(study_uid)
            return is_in_use or ownership.shares_patients(signed.note.by)
        # If another owner keeps the images, they must not stay with a patient whom this one denies.
        is_denied = any(map(is_for_wrong_patient, erasures))
        return not (is_denied and ownership.remaining_owners(study_uid))

    return binds


def corrected_record(
    record: Record,
    history: Collection[SignedRule],
    binding: Collection[SignedRule],
    own_issuer: str,
) -> Record:
    """The record of an absent study, as the `binding` rules for the whole study make it.

    It may already show any rule of the `history`, which is taken back first. Records have this
    clinic's issuer where files have none.
    """

    def shown(values: Record) -> Record:
        kept = {tag: value for tag, value in values.items() if tag in RECORD_TAGS}
        if own_issuer and not kept.get(ISSUER_OF_PATIENT_ID):
            kept[ISSUER_OF_PATIENT_ID] = (own_issuer,)
        return kept

    def replaced(pairs: Iterable[tuple[Record, Record]], record: Record) -> Record:
        for old, new in pairs:
            if all(record.get(tag, ()) == value for tag, value in shown(old).items()):
                return {tag: value for tag, value in shown(record | new).items() if value}
        return record

    def changes(rules: Collection[SignedRule]) -> list[tuple[Record, Record]]:
        whole = (rule for _, rule in _newest_first(rules) if not rule.scope)
        return [(rule.old_values, rule.old_values | rule.values) for rule in whole]

    received = replaced(((new, old) for old, new in changes(history)), record)
    return replaced(changes(binding), received)


def is_for_wrong_patient(erasure: SignedNote) -> bool:
    return erasure.note.reason == EraseReason.WRONG_PATIENT


def _later_erasures(store: NoteStore, ownership: Ownership, signed: SignedNote) -> list[SignedNote]:
    """The notes by which the signer of a correction has since erased all that it owned."""
    owner = signing_owner(ownership, signed)
    return [
        erasure
        for erasure in store.table.notes.erasures(signed.note.about)
        if erasure.note.act in ERASURES
        and not parts_of(erasure.note)
        and ownership.owner_of(origin_of(erasure.note)) == owner
        and erasure.note.at_s >= signed.note.at_s
    ]


def use_notes(
    archive: Archive,
    store: NoteStore,
    node: NodeId,
    ownership: Ownership,
    study_uid: str,
    manifests: Collection[Manifest] = (),
) -> bool:
    """Apply the corrections of this node and of the study's owners; False if nothing changes.

    For worker threads. The corrections of their predecessors count, too: a successor may have
    imported the files again. A fetch passes the `manifests` that it has received, since it stores
    them only at its end. Without them, the stored ones name the owners.
    """
    is_corrected = _use_corrections(archive, store, node, ownership, study_uid, manifests)
    return _use_own_patient(archive, ownership, study_uid, manifests) or is_corrected


def _use_own_patient(
    archive: Archive, ownership: Ownership, study_uid: str, manifests: Collection[Manifest]
) -> bool:
    """Give all of a co-owned study this clinic's patient, or else that of the shown version."""
    has_versions = len(manifests) > 1 and bool(union(manifests).conflicts)
    if not has_versions and len({ownership.is_ours(m.origin) for m in manifests}) == 1:
        return False  # nearly always, so a retrieval reads nothing
    if not (co_owners := ownership.co_owners(study_uid, manifests)):
        shown_origin, shown = ownership.shown_version(study_uid, manifests)
        return archive.corrections.use_own_patient(study_uid, shown, shown_origin)
    origins = ownership.origins(study_uid)
    ours = {origin: origins[origin] for origin in sorted(origins) if ownership.is_ours(origin)}
    common_uids = {uid for uids in co_owners.values() for uid in uids}
    listed = {entry for origin in origins.keys() - ours.keys() for entry in origins[origin]}
    listed.update(e for m in manifests if not ownership.is_ours(m.origin) for e in m.entries)
    issuing = (
        origin
        for origin, entries in ours.items()
        if any(entry.sop_uid in common_uids and entry not in listed for entry in entries)
    )
    own = {entry for entries in ours.values() for entry in entries}
    return archive.corrections.use_own_patient(study_uid, own, next(issuing, None))


def _use_corrections(
    archive: Archive,
    store: NoteStore,
    node: NodeId,
    ownership: Ownership,
    study_uid: str,
    manifests: Collection[Manifest],
) -> bool:
    if not store.table.notes.about(store.digest(study_uid), Act.CORRECT):
        return False
    if (
        study_uid in archive.visibility.locked
        and not manifests
        and archive.absent_studies([study_uid])
    ):
        return False  # only the fetch that is bringing it knows its owners
    if unread := unread_corrections(store, study_uid):
        binds = _binding_test(archive, store, node, ownership, study_uid, manifests)
        if any(binds(signed, None) for signed in unread):
            return archive.visibility.set_locked(study_uid, is_locked=True)
    is_corrected = _use_rules(archive, store, node, ownership, study_uid, manifests)
    return archive.visibility.set_locked(study_uid, is_locked=False) or is_corrected


def _use_rules(
    archive: Archive,
    store: NoteStore,
    node: NodeId,
    ownership: Ownership,
    study_uid: str,
    manifests: Collection[Manifest],
) -> bool:
    binding = binding_rules(archive, store, node, ownership, study_uid, manifests)
    co_owners = ownership.co_owners(study_uid, manifests)
    accepted = _accepted_of_co_owners(archive, store, ownership, study_uid, co_owners)
    valid = [*_newest_first(binding), *_newest_first(accepted)]
    correction: dict[bytes, Rule] = {}
    for _, rule in valid:
        correction.setdefault(rule.old, rule)
    in_force = tuple(correction.values())
    rules = (*in_force, *_rules_for_attachments(archive, store, study_uid, in_force))
    came_from = valid[0].signed.note.by.hex() if valid else ""
    if not archive.corrections.use(study_uid, rules[:MAX_RULES], came_from):
        return False
    log.info("study_corrected", study=study_uid, source="notes")
    return True


def _rules_for_attachments(
    archive: Archive, store: NoteStore, study_uid: str, in_force: Correction
) -> list[Rule]:
    """The rules for those attachments and reports here that have a former correction's patient.

    An owner signs rules only for the instances that it has, so each holder derives these.
    """
    history = _newest_first(signed_rules(store, study_uid))
    derived = (for_attachments(former, in_force) for _, former in history)
    rules = list(dict.fromkeys(rule for rule in derived if rule is not None))
    unused = archive.corrections.unused_rules(study_uid, rules) if rules else ()
    return [rule for rule in rules if rule not in unused]


def _newest_first(rules: Collection[SignedRule]) -> list[SignedRule]:
    def age(signed_rule: SignedRule) -> tuple[int, int, bytes]:
        signed = signed_rule.signed
        return signed.note.at_s, signed.note.number, signed.digest

    return sorted(rules, key=age, reverse=True)


def _accepted_of_co_owners(
    archive: Archive,
    store: NoteStore,
    ownership: Ownership,
    study_uid: str,
    co_owners: Mapping[NodeId, Collection[str]],
) -> list[SignedRule]:
    """The co-owners' rules that leave this clinic's own instances as it shows them now.

    A rule that fits none of the common instances corrects the rest of the co-owner's part. A rule
    that fits them stays if it is in use, as an older release has applied it. That holds even after
    its signer has ended it, because dropping it could bring a wrong patient back.
    """
    found = [
        SignedRule(signed, rule)
        for signed, rule in (signed_rules(store, study_uid) if co_owners else ())
        if signing_owner(ownership, signed) in co_owners
    ]
    if not found:
        return []
    common_uids = {uid for uids in co_owners.values() for uid in uids}
    for_the_rest: set[Rule] = set()
    if archive.entries_of(study_uid, common_uids):  # while they are lost, any rule may fit them
        for_the_rest = archive.corrections.unused_rules(
            study_uid, {rule for _, rule in found}, common_uids
        )
    in_use = set(archive.corrections.of(study_uid))

    def is_accepted(signed: SignedNote, rule: Rule) -> bool:
        if rule in for_the_rest:
            return not store.table.notes.ends(signed)
        return rule in in_use

    return [signed_rule for signed_rule in found if is_accepted(*signed_rule)]
