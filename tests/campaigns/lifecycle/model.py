"""The reference model: who owns an image, what was decided about it, and who knows that.

It has no code of meshpacs, and does not predict where copies are made. A decision binds the clinics
that must have heard of it. Where it is open whether a clinic has, the model demands nothing.
"""

from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass, field

from meshpacs.common.ids import DAY_S
from tests.campaigns.lifecycle.images import Image

Clinic = Hashable


@dataclass(eq=False)
class Fact:
    """Something that clinics remember, tell each other, and forget with their hosts."""

    known_by: set[Clinic]
    """Those that know it for certain."""
    is_told: bool = True
    """False: it stays at its clinic."""


@dataclass(eq=False, kw_only=True)
class Decision(Fact):
    """A command's lasting effect."""

    kind: str
    by: Clinic
    about: object
    at_s: float
    value: object = None
    ends: list[Fact] = field(default_factory=list)
    """An end that nobody knows stands for one that may have happened."""

    def binds(self, clinic: Clinic) -> bool:
        return clinic in self.known_by and not self.ends

    def may_bind(self, clinic: Clinic) -> bool:
        return not any(clinic in end.known_by for end in self.ends)


@dataclass(eq=False)
class Receipt:
    """An image that a clinic has acknowledged, and therefore owns."""

    owner: Clinic
    image: Image
    patient: str
    """The Patient ID that the owner has shown last."""
    sent_as: set[str] = field(default_factory=set)
    """Those in the files. If there are several, it is open which file the owner has kept."""
    is_certain: bool = True
    """False: every record of it may be lost."""
    is_remembered: bool = True
    """False: the owner has lost its own record, and has not got the image back."""
    has_sender: bool = True
    """False: the owner's file is not the one that its modality has sent."""
    is_inherited: bool = False
    """Whether a former member has received it."""
    deleted_s: float | None = None
    """When the owner has deleted its files, unless it has fetched them again."""
    erasures: list[Decision] = field(default_factory=list)
    """Also rejections."""
    restrictions: list[Decision] = field(default_factory=list)
    """The notices to other clinics. Their `about` is the patient's restriction."""
    opt_outs: list[Decision] = field(default_factory=list)
    """Notices like `restrictions`."""

    def is_erased(self, at: Clinic) -> bool:
        return any(each.binds(at) for each in self.erasures)

    def may_be_erased(self, at: Clinic) -> bool:
        return any(each.may_bind(at) for each in self.erasures)

    def is_restricted(self, at: Clinic) -> bool:
        return any(each.binds(at) for each in self.restrictions)

    def may_be_restricted(self, at: Clinic) -> bool:
        return any(each.may_bind(at) for each in self.restrictions)


class Model:
    """All receipts and decisions of one history."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.receipts: list[Receipt] = []
        self._facts: list[Fact] = []
        self._backups: dict[tuple[Clinic, str], tuple[set[Fact], set[Receipt]]] = {}

    # ------------------------------------------------------------ what happens

    def decide(
        self, kind: str, by: Clinic, about: object, value: object = None, *, is_told: bool = True
    ) -> Decision:
        decision = Decision(
            {by}, is_told, kind=kind, by=by, about=about, at_s=self.now_s, value=value
        )
        self._facts.append(decision)
        return decision

    def end(self, decisions: Iterable[Decision], by: Clinic | None) -> None:
        """End decisions. It stays open whether those have ended that the clinic may not know."""
        for decision in decisions:
            end = Fact({by} & decision.known_by, decision.is_told)
            self._facts.append(end)
            decision.ends.append(end)

    def tell(self, clinics: Collection[Clinic]) -> None:
        """These clinics have been connected."""
        for fact in self._facts:
            if fact.is_told and not fact.known_by.isdisjoint(clinics):
                fact.known_by.update(clinics)

    def back_up(self, clinic: Clinic, kind: str = "backup") -> None:
        self._backups[clinic, kind] = (
            self.known(clinic),
            {each for each in self.owned(clinic) if each.is_remembered},
        )

    def discard_backups(self, clinic: Clinic) -> None:
        self._backups = {key: kept for key, kept in self._backups.items() if key[0] != clinic}

    def has_backup(self, clinic: Clinic, kind: str = "backup") -> bool:
        return (clinic, kind) in self._backups

    def restore(self, clinic: Clinic, elsewhere: Collection[Image], kind: str = "backup") -> None:
        """A clinic is back at its last backup or snapshot. Others have the images `elsewhere`."""
        facts, receipts = self._backups[clinic, kind]
        self.end(self.decisions("grant", by=clinic), None)
        for fact in self._facts:
            if fact in facts:
                fact.known_by.add(clinic)
            else:
                fact.known_by.discard(clinic)
        self.forget([each for each in self.owned(clinic) if each not in receipts], elsewhere)

    def forget(self, receipts: Iterable[Receipt], elsewhere: Collection[Image]) -> None:
        """Owners have lost their records. A copy proves a receipt if it can come from no other."""
        for receipt in receipts:
            receipt.is_remembered = receipt.has_sender = False
            others = [each for each in self.of(receipt.image) if each is not receipt]
            receipt.is_certain &= receipt.image in elsewhere and not any(
                each.owner != receipt.owner or each.erasures for each in others
            )

    def hand_over(self, old: Clinic, new: Clinic, at_members: Collection[Image]) -> None:
        self.forget(self.owned(old), at_members)
        for receipt in self.owned(old):
            receipt.owner, receipt.deleted_s, receipt.is_inherited = new, None, True
        for decision in (*self.decisions("erase", by=old), *self.decisions("hold", by=old)):
            decision.by = new

    def inherit_restrictions(self, old: Clinic, new: Clinic) -> None:
        """Those of a former member may cover the same patients' later studies."""
        for each in self.decisions("restrict", by=old):
            self.end([self.decide("restrict", new, each.about)], None)

    def import_decisions(self, old: Clinic, new: Clinic) -> None:
        """A clinic that has joined again has imported its old home."""
        for kind in ("opt out", "opt in"):
            for each in self.decisions(kind, by=old):
                if each.binds(old):
                    self.decide(kind, new, each.about)
        for each in self.decisions("consent", by=old):
            self.end([self.decide("consent", new, each.about, is_told=False)], None)

    def apply_objections(self, owner: Clinic) -> None:
        """Extend a running clinic's restrictions and opt-outs to its studies of the patients."""
        links = [each.about for each in self.decisions("link IDs") if each.binds(owner)]
        for no in (*self.decisions("restrict", by=owner), *self.decisions("opt out", by=owner)):
            if not no.binds(owner):
                continue
            patients = {no.about}.union(*(ids for ids in links if no.about in ids))
            for receipt in self.owned(owner):
                notices = receipt.restrictions if no.kind == "restrict" else receipt.opt_outs
                if (
                    receipt.patient in patients
                    and receipt.is_remembered
                    and not receipt.may_be_erased(owner)
                    and not any(each.about is no and each.known_by for each in notices)
                    and (no.kind == "restrict" or self._has_owners_issuer(receipt))
                ):
                    notice = self.decide("notice", owner, no)
                    notice.ends = no.ends
                    notices.append(notice)

    def _has_owners_issuer(self, receipt: Receipt) -> bool:
        """Whether an opt-out, which names the owner's issuer, certainly is about this image.

        An inherited image has another issuer. So may a study that another clinic had first.
        """
        first = next(each for each in self.receipts if each.image.study == receipt.image.study)
        return receipt.is_certain and not receipt.is_inherited and first.owner is receipt.owner

    # ------------------------------------------------------------ questions

    @property
    def count(self) -> int:
        return len(self._facts)

    def known(self, clinic: Clinic) -> set[Fact]:
        return {fact for fact in self._facts if clinic in fact.known_by}

    def decisions(self, kind: str, about: object = None, by: Clinic = None) -> list[Decision]:
        return [
            each
            for each in self._facts
            if isinstance(each, Decision)
            and each.kind == kind
            and about in (None, each.about)
            and by in (None, each.by)
        ]

    def lists(self, by: Clinic = None) -> list[Decision]:
        """The changes of `readers.browse` and `readers.blocked` that have limited somebody."""
        return [*self.decisions("list", by=by), *self.decisions("block", by=by)]

    def of(self, image: Image) -> list[Receipt]:
        return [each for each in self.receipts if each.image == image]

    def of_study(self, study: int) -> list[Receipt]:
        return [each for each in self.receipts if each.image.study == study]

    def owned(self, owner: Clinic, study: int | None = None) -> list[Receipt]:
        return [
            each
            for each in self.receipts
            if each.owner == owner and study in (None, each.image.study)
        ]

    def owners(self, study: int) -> set[Clinic]:
        return {each.owner for each in self.receipts if each.image.study == study}

    def in_force(self, owner: Clinic, study: int | None = None) -> list[Receipt]:
        """The receipts that a clinic must stand by."""
        return [
            each
            for each in self.owned(owner, study)
            if each.is_certain and not each.may_be_erased(owner)
        ]

    def is_erased(self, image: Image, at: Clinic) -> bool:
        """Whether all owners have erased or rejected it."""
        return all(each.is_erased(at) for each in self.of(image))

    def is_restricted(self, image: Image, at: Clinic) -> bool:
        """Whether a clinic must keep it from other clinics."""
        left = [each for each in self.of(image) if not each.is_erased(at)]
        own = [each for each in left if each.owner == at]
        return bool(left) and (
            all(each.is_restricted(at) for each in left)
            or (bool(own) and all(each.is_certain and each.is_restricted(at) for each in own))
        )

    def is_opted_out(self, image: Image, at: Clinic) -> bool:
        """Whether a clinic must keep it from research. One owner's opt-out suffices."""
        return any(each.binds(at) for receipt in self.of(image) for each in receipt.opt_outs)

    def lacks_consent(self, image: Image, at: Clinic) -> bool:
        """Whether a clinic that asks for consent has received it, and certainly has none."""
        consents = (each for each in self.decisions("consent", by=at) if at in each.known_by)
        agreed = {each.about for each in consents if each.may_bind(at)}
        agreed = agreed.union(*(e.about for e in self.decisions("link IDs") if e.about & agreed))
        return any(each.binds(at) for each in self.decisions("opt in", by=at)) and any(
            each.image == image and each.has_sender and each.patient not in agreed
            for each in self.in_force(at)
        )

    def may_lack_consent(self, receipt: Receipt) -> bool:
        owner, patient = receipt.owner, receipt.patient
        return bool(self.decisions("opt in", str(owner))) and (
            receipt.is_inherited
            or any(each.about[0] == patient[0] for each in self.decisions("restrict", by=owner))
            or not any(each.binds(owner) for each in self.decisions("consent", patient, owner))
        )

    def may_see(self, image: Image, at: Clinic) -> bool:
        """Whether a clinic's own users may see an image that is not erased."""
        return (
            not self.is_restricted(image, at)
            or any(each.owner == at and not each.is_erased(at) for each in self.of(image))
            or self.has_emergency_access(at)
        )

    def questions_to(self, reader: Clinic, study: int, at: Clinic) -> list[Decision]:
        """The questions that may open a study to a reader, at their sender or their receiver."""
        asked = (each for each in self.decisions("question", study) if each.value.to == reader)
        return [each for each in asked if at == reader or (at == each.by and each.may_bind(at))]

    def has_emergency_access(self, clinic: Clinic) -> bool:
        return any(
            self.now_s < each.at_s + DAY_S for each in self.decisions("emergency", by=clinic)
        )

    def may_be_restricted(self, study: int, at: Clinic) -> bool:
        """Whether some owner may have restricted a person in this study, or lack a consent."""
        if any(self.may_lack_consent(r) for r in self.receipts if r.image.study == study):
            return True
        people = {(r.owner, r.patient[0]) for r in self.receipts if r.image.study == study}
        return any(
            each.may_bind(at) and (each.by, each.about[0]) in people
            for each in self.decisions("restrict")
        ) or any(r.may_be_restricted(at) for r in self.receipts if r.image.study == study)

    def is_held(self, study: int, at: Clinic) -> bool:
        return any(each.binds(at) for each in self.decisions("hold", study))

    def may_be_held(self, study: int, at: Clinic) -> bool:
        return any(each.may_bind(at) for each in self.decisions("hold", study))
