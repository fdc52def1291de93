"""Sums up the mesh in one sentence, and colours each clinic by its health."""

from collections.abc import Iterator, Sequence

from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.operation.health.clinic_views import ClinicsView
from meshpacs.web.page.mesh.clinics import Clinic
from meshpacs.web.page.texts import Texts


def with_health(clinics: Sequence[Clinic], reports: ClinicsView | None) -> Iterator[Clinic]:
    """The clinics, of which one that answers stays green only if it reports that it is fine."""
    levels = {clinic.node: clinic.level for clinic in reports.clinics} if reports else {}
    for clinic in clinics:
        level = levels.get(clinic.node)
        if clinic.state != "on" or level is Health.FINE:
            yield clinic
        else:
            yield replace(clinic, state="unknown" if level is None else "slow")


def summary(
    texts: Texts, clinics: Sequence[Clinic], reports: ClinicsView | None, *, problems: int
) -> str:
    """Say how many clinics are online, and whether anything needs attention.

    `reports` is None for a user who may not see the health of other clinics.
    """
    clinics = [clinic for clinic in clinics if not clinic.is_relay]
    online = sum(clinic.is_online for clinic in clinics)
    if online == 1 and any(clinic.state == "off" for clinic in clinics):
        presence = texts("mesh.none_answers")  # the one that is offline may be this clinic
    elif online < len(clinics):
        presence = texts("mesh.some_online", n=online, clinics=len(clinics))
    else:
        presence = texts("mesh.all_online", n=online)
    if problems:
        return texts("mesh.with_problems", presence=presence, n=problems)
    if reports is None:
        return texts("mesh.fine_here", presence=presence)
    return texts("mesh.all_fine" if reports.complete else "mesh.none_known", presence=presence)
