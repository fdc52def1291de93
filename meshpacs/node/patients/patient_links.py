"""The file with staff decisions on which patients are the same person, and which are not."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import NamedTuple

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_IDS_OF_PERSON, MAX_PATIENT_LINKS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID
from meshpacs.node.core.pending_changes import record_change
from meshpacs.node.patients.person import (
    Known,
    Person,
    describe_person,
    is_meant,
    is_named_by,
    is_unidentified,
    may_be_twins,
    patient_in,
    record_of,
)
from meshpacs.node.patients.views import PatientLink, StudyPatient
from meshpacs.query.merge import Match
from meshpacs.query.mixed_studies import Decision
from meshpacs.query.same_person import Patient


class NewDecision(NamedTuple):
    one: StudyPatient
    other: StudyPatient
    by: str
    same: bool


class _Document(Frozen):
    links: tuple[PatientLink, ...] = ()
    rejected: tuple[PatientLink, ...] = ()


class _Decisions:
    """Links or rejections, by the Patient IDs that they name."""

    def __init__(self, decisions: Iterable[PatientLink]) -> None:
        self._by_number: dict[str, list[tuple[PatientLink, Known, Known]]] = {}
        self.all: dict[PatientLink, None] = {}
        """The decisions, the oldest first."""
        for decision in decisions:
            self.add(decision)

    def add(self, decision: PatientLink) -> None:
        self.all[decision] = None
        one, other = decision.patients or (decision.first, decision.second)
        self._by_number.setdefault(one.number, []).append((decision, one, other))
        self._by_number.setdefault(other.number, []).append((decision, other, one))

    def discard(self, decision: PatientLink) -> None:
        self.all.pop(decision, None)
        for end in decision.patients or (decision.first, decision.second):
            self._by_number[end.number] = [
                entry for entry in self.naming(end.number) if entry[0] != decision
            ]

    def naming(self, number: str) -> list[tuple[PatientLink, Known, Known]]:
        """Each decision that names this Patient ID, with that patient and the other one."""
        return self._by_number.get(number, [])

    def about(self, patient: Known) -> Iterator[tuple[PatientLink, Known, Known]]:
        """Like `naming`, but only the decisions about this person."""
        return (entry for entry in self.naming(patient.number) if is_named_by(patient, entry[1]))


class _Graph:
    """The decisions of a document, and further ones that are not written yet."""

    def __init__(self, document: _Document) -> None:
        self.document = document
        self.links = _Decisions(document.links)
        self.rejections = _Decisions(document.rejected)

    def changed(self) -> _Document:
        return _Document(tuple(self.links.all), tuple(self.rejections.all))

    def links_of(
        self,
        patient: StudyPatient,
        *,
        only_certain: bool = False,
        without: Collection[PatientLink] = (),
    ) -> list[tuple[PatientLink, Known]]:
        rejections = self.rejections_of(patient)

        def is_rejected(end: Known) -> bool:
            return isinstance(end, StudyPatient) and any(
                is_meant(end, theirs, ours) for _, ours, theirs in rejections
            )

        found: dict[PatientLink, Known] = {}
        reached: list[Known] = [patient]
        for current in reached:
            for link, near, other in self.links.about(current):
                is_doubted = only_certain and (link.is_temporary or may_be_twins(current, near))
                if is_doubted or link in without or not link.leads_from(near):
                    continue
                if link not in found and not is_rejected(near) and not is_rejected(other):
                    found[link] = other
                    reached.append(other)
        return list(found.items())

    def rejections_of(self, patient: Known) -> list[tuple[PatientLink, StudyPatient, StudyPatient]]:
        return [
            (rejection, ours, theirs)
            for rejection, ours, theirs in self.rejections.about(patient)
            if isinstance(ours, StudyPatient) and isinstance(theirs, StudyPatient)
            if isinstance(patient, PatientId) or is_meant(patient, ours, theirs)
        ]

    def under_all_ids(self, decisions: Iterable[PatientLink]) -> set[PatientLink]:
        """These decisions, under each ID to which they have followed their patients."""
        if not (made := {decision.as_made for decision in decisions}):
            return set()
        stored = *self.links.all, *self.rejections.all
        return {decision for decision in stored if decision.as_made in made}

    def between(self, one: StudyPatient, other: StudyPatient) -> bool | None:
        ids = {one.patient_id, other.patient_id}
        pair = {one, other}
        for same, decisions in ((True, self.links), (False, self.rejections)):
            if any(
                {link.first, link.second} == ids
                and all(end.number or end in (link.patients or ()) for end in pair)
                and (link.first != link.second or set(link.patients or ()) == pair)
                for link, _, _ in decisions.naming(one.number or other.number)
            ):
                return same
        return None

    def decide(
        self,
        one: StudyPatient,
        other: StudyPatient,
        by: str,
        *,
        same: bool | None,
        is_merge: bool = False,
        study_uids: tuple[str, ...] = (),
    ) -> None:
        """Like `PatientLinks.decide`, in memory. It changes nothing if it raises."""
        both = self.links, self.rejections
        former = {link for link, _, end in self.links.about(one) if is_named_by(other, end)}
        if same:  # a merge stays, because the notes about its studies refer to its link
            merges = sorted((link for link in former if link.is_merge), key=lambda link: link.at_us)
            is_reversed = is_merge and bool(merges) and merges[-1].first != one.patient_id
            if merges and not is_reversed:  # the two are linked already
                return
            former -= set(merges)
        former |= {
            rejection
            for rejection, *pair in self.rejections_of(one)
            if is_meant(other, *pair[::-1])
        }
        former = self.under_all_ids(former)
        count = sum(len(decisions.all) for decisions in both) - len(former)
        if same is not None and count >= MAX_PATIENT_LINKS:
            raise LocalFault("There are {limit} links.", "Unlink old ones.").format(
                limit=MAX_PATIENT_LINKS
            )
        if same:
            self._check_size(one, other, former)
            self._check_not_rejected(one, other, former)
        elif same is not None:
            self._check_not_linked(one, other, former)
        for decisions, decision in product(both, former):
            decisions.discard(decision)
        if same is not None:
            at_us = self._unique_time_us()
            new = PatientLink(one.patient_id, other.patient_id, by, at_us, (one, other), is_merge)
            new = replace(
                new, is_temporary=is_merge and is_unidentified(one), study_uids=study_uids
            )
            (self.links if same else self.rejections).add(new)

    def _unique_time_us(self) -> Micros:
        """The time for a new decision. It identifies the decision, so it follows all others."""
        both = self.links, self.rejections
        latest = (next(reversed(decisions.all)) for decisions in both if decisions.all)
        last_us = max((decision.at_us for decision in latest), default=0)
        return max(wall_us(), last_us + 1)

    def _check_not_rejected(
        self, one: StudyPatient, other: StudyPatient, former: set[PatientLink]
    ) -> None:
        """Refuse a link that joins two patients whom a further decision keeps apart."""
        ours, theirs = (
            [patient, *(end for _, end in self.links_of(patient, only_certain=True))]
            for patient in (one, other)
        )
        for patient in ours:
            for rejection, near, far in self.rejections_of(patient):
                if rejection not in former and any(_is_meant(end, far, near) for end in theirs):
                    raise LocalFault(
                        "This would make one person of {one} and {other}, but staff have decided "
                        "that they are different patients.",
                        "If that was wrong, undo it first: on the page of either patient, or with "
                        "`meshpacs patient reject --undo`.",
                    ).format(one=_describe(near), other=_describe(far))

    def _check_not_linked(
        self, one: StudyPatient, other: StudyPatient, former: set[PatientLink]
    ) -> None:
        """Refuse to reject the match of two patients who stay linked through a third."""
        for link, end in self.links_of(one, only_certain=True, without=former):
            if _is_meant(end, other, one):
                first, second = link.patients or (link.first, link.second)
                raise LocalFault(
                    "These patients are linked through another Patient ID: staff have decided that "
                    "{one} and {other} are one person.",
                    "Undo the wrong link first: on the patient's page, or with `meshpacs patient "
                    "unlink`.",
                ).format(one=_describe(first), other=_describe(second))

    def _check_size(self, one: StudyPatient, other: StudyPatient, former: set[PatientLink]) -> None:
        links = {link for patient in (one, other) for link, _ in self.links_of(patient)} - former
        if len(links) + 2 > MAX_IDS_OF_PERSON:
            raise LocalFault(
                "One person would have {n} Patient IDs.",
                "`meshpacs patient links` shows them. Unlink those of other patients.",
            ).format(n=len(links) + 2)


class PatientLinks:
    """All decisions of a node, which alone reads and writes the file while it runs.

    Methods that change it return once that is durable: call them in a thread. All methods raise
    `Damaged` if the file has been changed, and is wrong.
    """

    def __init__(self, file: Path) -> None:
        self._file = JsonFile(file, _Document, "link the patients again")
        self._graph: _Graph | None = None
        self.revision = 0
        """The number of changes since the start."""
        self.removed: set[str] = set()
        """The credentials of the decisions removed since the start. Their notes follow later."""

    def _write(self, document: _Document, *, only_adds: bool = False) -> None:
        """Write the file. The decisions that it loses stay removed after a restore.

        With `only_adds`, a lost link was replaced by one that a restore would not bring back.
        """
        now = self._file.now
        lost = {link.credential for link in (*(() if only_adds else now.links), *now.rejected)}
        lost -= {link.credential for link in (*document.links, *document.rejected)}
        self._file.write(document)
        self.removed |= lost
        self.revision += 1
        record_change(self._file.path.parent, "", lost)

    def _read(self) -> _Graph:
        now = self._file.now
        graph = self._graph
        if graph is None or graph.document is not now:
            graph = self._graph = _Graph(now)
        return graph

    def all(self) -> tuple[PatientLink, ...]:
        """All links, the oldest first."""
        return self._file.now.links

    def has_links(self, number: str) -> bool:
        """Whether any link names this Patient ID."""
        return bool(self._read().links.naming(number))

    def rejected(self) -> tuple[PatientLink, ...]:
        """All rejected matches, the oldest first."""
        return self._file.now.rejected

    def linked_ids(
        self, patient_id: PatientId, *, with_temporary: bool = True
    ) -> tuple[PatientId, ...]:
        """This Patient ID, then all IDs with an issuer that are linked with it, even indirectly.

        `with_temporary` includes those that the patient had while unidentified.
        """
        reached = self._reached(patient_id, with_temporary=with_temporary)
        return tuple(end for end in reached if isinstance(end, PatientId))

    def linked_studies(self, patient_id: PatientId) -> list[str]:
        """The studies without a Patient ID that are linked with this one, even indirectly."""
        reached = self._reached(patient_id)
        return [end.study_uid for end in reached if isinstance(end, StudyPatient)]

    def _reached(self, patient_id: PatientId, *, with_temporary: bool = True) -> list[Known]:
        links = self._read().links
        found: list[Known] = [patient_id]
        for current in found:
            for link, near, end in links.about(current):
                if not link.leads_from(near) or (link.is_temporary and not with_temporary):
                    continue
                other = PatientId(end.number, end.issuer) if end.number else end
                if (other.issuer or not other.number) and other not in found:
                    found.append(other)
        return found

    def merges_into(self, number: str) -> list[PatientLink]:
        """The merges whose surviving patient has this Patient ID."""
        found = self._read().links.naming(number)
        return [link for link, _, _ in found if link.is_merge and link.second.number == number]

    def identifications(self, temporary: PatientId) -> list[PatientLink]:
        """The merges of the unidentified patients who had this ID."""
        found = self._read().links.about(temporary)
        return [link for link, near, _ in found if not link.leads_from(near)]

    def survivors(self, former: PatientId) -> list[PatientId]:
        """The IDs into which one was merged, one after the other. Without an issuer, any fits.

        A temporary ID that was merged into several has none.
        """
        try:
            links = self._read().links
        except Damaged:  # searches and retrievals must go on
            return []
        found = [former]
        for current in found:
            for link, _, _ in links.naming(current.number):
                is_former = current in (link.first, replace(link.first, issuer=""))
                if link.is_merge and is_former and link.second not in found:
                    if len({later.second for later in self.identifications(link.first)}) > 1:
                        return []
                    found.append(link.second)
        return found[1:]

    def with_name_of(self, patient: StudyPatient) -> list[PatientLink]:
        """The links and rejections that hold a patient's name or birth date."""
        graph = self._read()
        found = *graph.links.about(patient), *graph.rejections.about(patient)
        return [link for link, _, _ in found if link.patients]

    def person(self, study: Match) -> Person:
        """The patient of a study, with the links and rejections that staff have decided on."""
        own = patient_in(study.record)
        links = self.links_of(own)
        linked = tuple(other for _, other in links)
        rejected = (pair[1:] for patient in (own, *linked) for pair in self.rejections_of(patient))
        certain = self._read().links_of(own, only_certain=True) if linked else []
        confirmed = [other for _, other in certain]
        doubtful = frozenset(linked).difference(confirmed)
        # This adds links between twins.
        linked += tuple(patient for patient in confirmed if patient not in linked)
        judged = tuple(patient for link, _ in links for patient in link.patients or ())
        return Person(study, linked, tuple(rejected), doubtful=doubtful, judged=judged)

    def links_of(self, patient: StudyPatient) -> list[tuple[PatientLink, Known]]:
        """The links from a patient to others, direct or indirect, each with the other patient."""
        return self._read().links_of(patient)

    def rejections_of(self, patient: Known) -> list[tuple[PatientLink, StudyPatient, StudyPatient]]:
        """The rejected matches of a patient, each with this patient and the other one."""
        return self._read().rejections_of(patient)

    def decision(self, one: Patient, other: Patient) -> Decision:
        """What staff have decided about two patients, whichever issuers their IDs have.

        The header of an instance often lacks the issuer that its study is shown with.
        """
        pairs = list(product(self._with_issuers(one), self._with_issuers(other)))
        pairs += [(theirs, ours) for ours, theirs in pairs]
        if any(ours.rejects(theirs.patient) for ours, theirs in pairs):
            return Decision.REJECTED
        for ours, theirs in pairs:
            # A link of release 0.2.0 has no names, so it says nothing about two people with one ID.
            is_named = any(is_named_by(theirs.patient, patient) for patient in ours.described[1:])
            if ours.is_linked_with(theirs.patient) and (is_named or one.number != other.number):
                return Decision.LINKED
        return Decision.NONE

    def _with_issuers(self, patient: Patient) -> list[Person]:
        """A patient under each issuer with which a decision names their Patient ID."""
        graph = self._read()
        naming = *graph.links.naming(patient.number), *graph.rejections.naming(patient.number)
        record = record_of(patient)
        issuers = {named.issuer for _, named, _ in naming}
        return [
            self.person(Match(record | {ISSUER_OF_PATIENT_ID: (issuer,)}, ())) for issuer in issuers
        ]

    def between(self, one: StudyPatient, other: StudyPatient) -> bool | None:
        """Whether staff have linked two patients or rejected their match; None if neither."""
        return self._read().between(one, other)

    def decide(
        self,
        one: StudyPatient,
        other: StudyPatient,
        by: str,
        *,
        same: bool | None,
        is_merge: bool = False,
        study_uids: tuple[str, ...] = (),
    ) -> None:
        """Link two patients or reject their match. With `same=None`, withdraw the decision.

        Raises:
            LocalFault: there would be too many decisions, or this contradicts one about a linked
                patient.
        """
        graph = _Graph(self._file.now)
        graph.decide(one, other, by, same=same, is_merge=is_merge, study_uids=study_uids)
        self._write(graph.changed(), only_adds=bool(same) and not is_merge)

    def add_new(self, decisions: Iterable[NewDecision]) -> list[bool | LocalFault]:
        """Make those of these decisions that staff have not made, with one write.

        Returns for each whether it was new, or why it is refused.
        """
        graph = _Graph(self._file.now)
        results = list[bool | LocalFault]()
        for one, other, by, same in decisions:
            try:
                if (known := graph.between(one, other)) is None:
                    graph.decide(one, other, by, same=same)
                elif known != same:
                    raise LocalFault(  # noqa: TRY301
                        "Staff have decided the opposite here.", "See `meshpacs patient links`."
                    )
                results.append(known is None)
            except LocalFault as fault:
                results.append(fault)
        if True in results:
            new = graph.changed()
            self._write(new, only_adds=graph.links.all.keys() >= set(graph.document.links))
        return results

    def restore(self, decisions: Iterable[PatientLink], *, same: bool) -> None:
        """Add links or rejections again. One that staff have overruled counts as removed."""
        graph = _Graph(self._file.now)
        overruled = set()
        for decision in {decision.at_us: decision for decision in decisions}.values():
            if decision.credential in self.removed or not decision.patients:
                continue
            if graph.between(*decision.patients) in (None, same):
                (graph.links if same else graph.rejections).add(decision)
            else:
                overruled.add(decision.credential)
        self.removed |= overruled
        record_change(self._file.path.parent, "", overruled)
        self._write(graph.changed())

    def follow(self, present: Mapping[PatientLink, Iterable[PatientLink]]) -> None:
        """Replace decisions by their `present` forms, whose key is `PatientLink.as_made`."""

        def followed(decisions: Iterable[PatientLink]) -> tuple[PatientLink, ...]:
            forms = (new for old in decisions for new in present.get(old.as_made, [old]))
            return tuple(dict.fromkeys(forms))

        document = _Document(followed(self.all()), followed(self.rejected()))
        if document != self._file.now:
            self._write(document)

    def adopt(self, file: Path, is_removed: Callable[[str], bool], erased: Collection[str]) -> None:
        """Add the decisions in another file, except about Patient IDs that were judged here.

        Decisions about the Patient IDs in `erased` come without names, as after `remove_names`.
        """
        own = self._file.now
        old = JsonFile(file, _Document, "link the patients again").read()
        judged = {frozenset((link.first, link.second)) for link in (*own.links, *own.rejected)}

        def new(decisions: Iterable[PatientLink]) -> Iterator[PatientLink]:
            return (
                link
                for link in decisions
                if frozenset((link.first, link.second)) not in judged
                and not is_removed(link.credential)
            )

        def is_erased(decision: PatientLink) -> bool:
            return decision.first.number in erased or decision.second.number in erased

        links = (_without_names(link) if is_erased(link) else link for link in new(old.links))
        rejected = (rejection for rejection in new(old.rejected) if not is_erased(rejection))
        both = _Document((*links, *own.links), (*rejected, *own.rejected))
        if both != own:
            self._write(both, only_adds=True)

    def remove(self, is_wanted: Callable[[PatientLink], bool]) -> list[PatientLink]:
        """Remove some links and rejections, and return them."""
        both = self.all(), self.rejected()
        removed = [link for decisions in both for link in decisions if is_wanted(link)]
        if removed:
            self._write(
                _Document(
                    *(
                        tuple(link for link in decisions if not is_wanted(link))
                        for decisions in both
                    )
                )
            )
        return removed

    def remove_names(self, decisions: Collection[PatientLink]) -> None:
        """Remove these rejections, and the names in these links. Restrictions need the IDs."""
        decisions = self._read().under_all_ids(decisions)
        links = tuple(_without_names(link) if link in decisions else link for link in self.all())
        rejected = tuple(rejection for rejection in self.rejected() if rejection not in decisions)
        self._write(_Document(links, rejected))


def _is_meant(end: Known, meant: StudyPatient, instead_of: StudyPatient) -> bool:
    """Like `is_meant`, for the end of a link, which may have lost its names or never had any."""
    if isinstance(end, StudyPatient) and (end.patient_name or end.birth_date or not end.number):
        return is_meant(end, meant, instead_of)
    return PatientId(end.number, end.issuer) == meant.patient_id != instead_of.patient_id


def _describe(patient: Known) -> str:
    if isinstance(patient, PatientId):
        return str(patient)
    person = describe_person(patient)
    if not patient.number:
        return person
    return phrase("{person} ({id})", person=person, id=patient.patient_id)


def _without_names(link: PatientLink) -> PatientLink:
    if link.patients is None:
        return link
    one, other = (replace(patient, patient_name="", birth_date="") for patient in link.patients)
    return replace(link, patients=(one, other), study_uids=(), judged=None)
