"""The `reconcile` of the links between patients."""

from meshpacs.common.ids import SECOND
from meshpacs.node.decisions.resolver import Resolver, Subject
from meshpacs.node.patients.patients import Patients


async def reconcile_links(patients: Patients, resolver: Resolver) -> None:
    """Remove the names of erased patients from the links and the rejected matches."""
    links = patients.decisions
    rows = [
        (link, Subject("", patient, link.at_us / SECOND))
        for link in (*links.all(), *links.rejected())
        for patient in link.patients or ()
        if patient.patient_name or patient.birth_date
    ]
    if erased := await resolver.resolve(rows):
        await patients.remove_names(erased)
