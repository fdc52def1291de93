"""The wording of findings about a restriction, for `meshpacs restrict` and the page."""

from collections.abc import Iterator

from meshpacs.common import quoting
from meshpacs.common.phrases import naming, phrase
from meshpacs.dataset.person_names import person_name
from meshpacs.node.erasure.wording import RECEIPTS, forwarding_findings, laboratory_findings
from meshpacs.node.restrictions.views import ConsentView, RestrictionView


def restriction_doubts(view: RestrictionView) -> Iterator[str]:
    """Warnings that the Patient ID may not belong to exactly the patient who was meant."""
    if view.restricted and not (view.studies or view.foreign_owners or view.unheard):
        yield phrase(
            "This clinic owns no study with this Patient ID. Check it, unless the patient has yet "
            "to be examined."
        )
    if view.restricted and len(view.patient_names) > 1 and not view.linked:
        yield phrase(
            "Several names have this Patient ID. If they are different patients, add the issuer: "
            "ID^^^ISSUER."
        )


def restriction_findings(view: RestrictionView) -> Iterator[str]:
    """Sentences about the covered studies, other clinics' progress, and the remaining steps."""
    for id_ in view.still_restricted:
        yield phrase(
            "Studies stay restricted under {id}: `meshpacs restrict {quoted} --off`.",
            id=id_,
            quoted=quoting.quote(str(id_)),
        )
    if not view.restricted:
        return
    yield from naming("This includes the linked Patient IDs: {names}.", view.linked)
    yield from naming(
        "Studies with this Patient ID that are owned by {names} are still shown. If that is the "
        "same person, ask their owners to restrict them.",
        view.foreign_owners,
    )
    absent = "Not in this archive, and restricted wherever a copy turns up: {names}."
    yield from naming(absent, view.absent_studies)
    for moved in view.moved:
        names = "; ".join(filter(None, map(person_name, moved.patient_names)))
        yield phrase(
            "The study {uid} has the Patient ID {id} now. If that is another person: `meshpacs "
            "restrict {quoted} --off`."
            if moved.patient
            else "The study {uid} has no Patient ID now.",
            quoted=quoting.quote(str(moved.patient)),
            uid=f"{moved.study_uid} ({names})" if names else moved.study_uid,
            id=moved.patient,
        )
    yield from naming(
        "Copies hidden at {names}.", (n for n in view.hidden if n not in view.deleted)
    )
    yield from naming("Copies deleted at {names}.", view.deleted)
    yield from naming("No answer yet from {names}.", view.waiting)
    yield from naming(
        "No answer from {names}. Further studies of yours there are restricted once it answers.",
        (name for name in view.unheard if name not in view.waiting),
    )
    yield from naming(RECEIPTS["unsupported"], view.unsupporting)
    shown = "Also received, and still shown, by {names}. Ask them to restrict the patient, too."
    yield from naming(shown, view.other_owners)
    if view.other_owners:
        yield phrase("Until then, all holders still show their copies of those images.")
    restricted = "Also received and restricted by {names}, whose users see them."
    yield from naming(restricted, view.restricting_owners)
    yield from naming(
        "Also received by the former member {names}, so its copies are still shown. A founder "
        "can hand its studies to this clinic: meshpacs handover OLD --to NEW",
        view.former_owners,
    )
    yield from laboratory_findings(view.laboratories)
    yield from forwarding_findings(view.forwarded_to)


def consent_findings(view: ConsentView) -> Iterator[str]:
    """Warnings that a consent does not have the intended effect."""
    if not view.patient_names:
        yield phrase(
            "This clinic owns no study with this Patient ID. Check it, unless the patient has yet "
            "to be examined."
        )
    yield from naming(
        "Studies under {names} are not covered. If that is the same person, record a consent for "
        "that ID, too.",
        view.not_covered,
    )
    if not view.required:
        yield phrase(
            "This clinic shares studies even without consent. To change that: `meshpacs config "
            "set readers.consent=opt-in`."
        )
