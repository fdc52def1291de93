"""Decides from MPPS or a pause when a study is finished, so that it can be passed on."""

from collections.abc import Sequence

from meshpacs.common.ids import SECOND, Micros
from meshpacs.node.worklist.performed_steps import PerformedSteps, PerformedView

STEP_WAIT_US = 3600 * SECOND
"""How long after the last image a step may still end, or an image that it has listed arrive."""


async def steps_of_study(
    performed: PerformedSteps, *, study_uid: str, accession: str, patient_id: str
) -> list[PerformedView]:
    names = {study_uid, accession} - {""}
    return [
        await performed.view(step)
        for step in await performed.with_patient_id(patient_id)
        if any(names & {order.study_uid, order.accession} for order in step.orders)
    ]


def finishing_pause_us(steps: Sequence[PerformedView], quiet_s: float) -> Micros:
    """The time without a new image after which a study with these steps is finished."""
    quiet_us = round(quiet_s * SECOND)
    if any(step.missing or not step.state.final for step in steps):
        return max(quiet_us, STEP_WAIT_US)
    return 0 if any(step.listed for step in steps) else quiet_us
