"""All of a co-owned study has the patient of one owner's version, in any order of arrival.

An owner shows its own version, and any other clinic the one that it has fetched first. The
instances that only a co-owner has get that version's patient by the rule `OwnPatient`. Its table
stores records of files, and not the patient, so that the rule follows a correction in the same
transaction. The node derives the table from the manifests, also after a restore or a rebuild.

Two owners' versions conflict only if they have different pixels, name two people, or have different
Patient IDs and no birth date. Images of another person never get the owner's patient. A different
family name alone does not make another person.
"""

import json
import sqlite3
from collections.abc import Collection, Iterable, Mapping
from functools import partial

import msgpack

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import recount_study
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, pack
from meshpacs.archive.index.patient_and_study_rows import add_to_series, choose_study_attributes
from meshpacs.archive.index.reader import entries
from meshpacs.archive.index.stored_corrections import (
    Correction,
    applied_correction,
    corrected_header,
    find_rule,
    own_patient,
    stored_correction,
)
from meshpacs.archive.versions.comparison import (
    Conflict,
    implied_issuer,
    read_version,
)
from meshpacs.archive.versions.exchange import exchange
from meshpacs.archive.versions.reindexing import read_headers, reindex_study
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.instances import InstanceEntry, study_root
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    Level,
    Record,
    stripped_text,
)
from meshpacs.query.mixed_studies import are_one_patient, patient_of
from meshpacs.query.reported_images import NOT_READ
from meshpacs.transcoding.former_patient import IDENTITY


def use_own_patient(
    storage: Storage, study_uid: str, own: Collection[InstanceEntry], origin: NodeId | None
) -> bool:
    """Give a study the patient of these `own` instances; returns whether it is shown differently.

    Without any, each instance has its own patient again. `origin` has issued their Patient ID.
    """
    with storage.index.reading() as con:
        select = "SELECT state, origin, at_s FROM own_patients WHERE study_uid = ?"
        *before, at_s = con.execute(select, (study_uid,)).fetchone() or (None, None, _now_s())
        visible = [entry for entry in entries(con, study_uid) if entry in own] if own else []
        if before == ([study_root(visible), origin] if visible else [None, None]):
            return False
        applied = applied_correction(con, study_uid)
        correction = stored_correction(con, study_uid)
    headers = read_headers(storage, study_uid).values()
    sop_uids = {entry.sop_uid for entry in visible}
    samples = _samples(header for header in headers if header.sop_uid in sop_uids)

    def change(tx: IndexTransaction, _headers: object = None) -> None:
        if visible:
            row = study_uid, samples, study_root(visible), origin, at_s
            tx.con.execute("REPLACE INTO own_patients VALUES (?, ?, ?, ?, ?)", row)
        else:
            tx.con.execute("DELETE FROM own_patients WHERE study_uid = ?", (study_uid,))

    rule = own_patient(correction, samples, at_s)
    wanted = (*correction, rule) if rule else correction
    if all(_values(applied, header) == _values(wanted, header) for header in headers):
        storage.index.write(change)
        return False
    reindex_study(storage, study_uid, change)
    return True


def _values(correction: Correction, header: Header) -> Record:
    rule = find_rule(correction, header.record)
    return {} if rule is None else rule.values


def _now_s() -> int:
    return wall_us() // SECOND


def _samples(headers: Iterable[Header]) -> bytes:
    """Pack one record for each series and patient. Images come first: they name the patient."""
    found: dict[object, bytes] = {}
    for header in sorted(headers, key=lambda header: header.modality in NOT_READ):
        key = header.series_uid, *map(header.record.get, IDENTITY)
        found.setdefault(key, pack(header.record))
    packed: bytes = msgpack.packb(list(found.values()))
    return packed


def studies_to_relabel(
    con: sqlite3.Connection, origins: Collection[NodeId], among: Iterable[str] | None = None
) -> set[str]:
    """The studies that have or may need an `OwnPatient`, as these origins do not own all."""
    chosen = "?1 IS NULL" if among is None else "study_uid IN (SELECT value FROM json_each(?1))"
    has = "EXISTS (SELECT 1 FROM origins WHERE study_uid = t.study_uid AND +origin"
    listed = ", ".join(f"x'{origin.hex()}'" for origin in origins)
    rows = con.execute(
        f"SELECT study_uid FROM own_patients WHERE {chosen}"  # noqa: S608
        f" UNION SELECT study_uid FROM studies t WHERE {chosen}"
        f" AND (study IN received_studies OR study IN joint_studies)"
        f" AND {has} NOT IN ({listed}))",
        (None if among is None else json.dumps(list(among)),),
    )
    return {uid for (uid,) in rows}


def activate_own_version(storage: Storage, conflict: Conflict) -> bool:
    """Use a received image in place of its copy, if it has another clinic's ID for that person.

    The result is as if it had come first. The caller has checked that both are the same image.
    """
    is_copy = (
        "SELECT 1 FROM instances WHERE sop_uid = ? AND NOT own AND NOT EXISTS"
        " (SELECT 1 FROM manifests WHERE study_uid = ? AND origin = ? AND instr(signed, ?))"
    )
    copy = conflict.sop_uid, conflict.study_uid, storage.node, conflict.visible.content.root
    if not (conflict.own and storage.index.fetch_one(is_copy, *copy)):
        return False
    theirs = read_version(storage, conflict, conflict.visible)
    ours = read_version(storage, conflict, conflict.aside)
    if theirs is None or ours is None or not _is_relabelled(storage, conflict, theirs, ours):
        return False
    replaced = {conflict.visible.number: theirs}

    def change(tx: IndexTransaction, _headers: Mapping[int, Header]) -> bool:
        if not exchange(storage, tx, conflict, replaced):
            return False
        row = conflict.study_uid, _samples([ours]), storage.node, _now_s()
        tx.con.execute("REPLACE INTO own_patients VALUES (?, ?, x'', ?, ?)", row)
        return True

    is_ours = "SELECT 1 FROM own_patients WHERE study_uid = ?1 AND ifnull(origin, ?2) = ?2"
    if not storage.index.fetch_one(is_ours, conflict.study_uid, storage.node):
        return reindex_study(storage, conflict.study_uid, change)
    # The rest of a CD: reading all files again for each image would take quadratic time.
    return storage.index.write(partial(_exchange_one, storage, conflict, replaced, ours))


def _is_relabelled(storage: Storage, conflict: Conflict, theirs: Header, ours: Header) -> bool:
    """Whether two versions have one person, under the Patient IDs of two issuers."""
    with storage.index.reading() as con:
        correction = stored_correction(con, conflict.study_uid)
    one, other = (header.record | _values(correction, header) for header in (theirs, ours))
    if not stripped_text(other, PATIENT_ID) or all(
        stripped_text(one, tag) == stripped_text(other, tag)
        for tag in (PATIENT_ID, ISSUER_OF_PATIENT_ID)
    ):
        return False
    their_issuer, our_issuer = (
        stripped_text(record, ISSUER_OF_PATIENT_ID) or implied_issuer(storage, conflict, version)
        for record, version in ((one, conflict.visible), (other, conflict.aside))
    )
    has_two_issuers = their_issuer != our_issuer or not our_issuer
    return has_two_issuers and are_one_patient(patient_of(one), patient_of(other))


def _exchange_one(
    storage: Storage,
    conflict: Conflict,
    replaced: Mapping[int, Header],
    ours: Header,
    tx: IndexTransaction,
) -> bool:
    if not exchange(storage, tx, conflict, replaced):
        return False
    header = corrected_header(tx.con, ours)
    tx.con.execute(
        "DELETE FROM study_values WHERE sop_uid = ?1"
        " AND series = (SELECT series FROM instances WHERE sop_uid = ?1)",
        (header.sop_uid,),
    )
    tx.con.execute(
        "UPDATE instances SET series = ?, record = ? WHERE sop_uid = ?",
        (add_to_series(tx, header), pack(header.part(Level.IMAGE)), header.sop_uid),
    )
    tx.con.execute(  # the row that the image has left must not get this clinic's issuer
        "DELETE FROM received_studies WHERE study IN (SELECT study FROM studies t"
        " WHERE study_uid = ? AND NOT EXISTS (SELECT 1 FROM series JOIN instances USING (series)"
        "  WHERE study = t.study AND own))",
        (header.study_uid,),
    )
    recount_study(tx, header.study_uid)
    choose_study_attributes(tx, header.study_uid)
    return True
