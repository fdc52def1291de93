"""The `reconcile` of the links between patients."""

from collections.abc import Callable

import trio

from meshpacs.common.ids import SECOND
from meshpacs.node.decisions.resolver import Resolver, Subject
from meshpacs.node.patients.patients import Patients


async def reconcile_links(
    patients: Patients, is_removed: Callable[[str], bool], resolver: Resolver
) -> None:
    """Remove the names of erased patients, and the links that a restore has brought back."""
    links = patients.decisions
    if back := await trio.to_thread.run_sync(
        lambda: {each for each in links.all() if is_removed(each.credential)}
    ):
        await patients.take_back(back.__contains__, "")
    rows = [
        (link, Subject("", patient, link.at_us / SECOND))
        for link in (*links.all(), *links.rejected())
        for patient in link.patients or ()
        if patient.patient_name or patient.birth_date
    ]
    if erased := await resolver.resolve(rows):
        await patients.remove_names(erased)
