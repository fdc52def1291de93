"""The results of 0.4.0 and the proposals of 0.5.0 go on as if this release had made them."""

import pytest

from meshpacs.features.practice_software.model.results import Channel
from meshpacs.upgrades.practice_software import convert_outbox, file_results
from tests.features.practice_software.hl7.conftest import clinic  # noqa: F401
from tests.features.practice_software.hl7.messages import order
from tests.features.practice_software.hl7.test_proposals import change, derived, restarted
from tests.features.practice_software.results.practice import correct, image, sent
from tests.features.practice_software.results.test_withdrawals import (
    ONE,
    charted,
    practice,  # noqa: F401
    report,
)
from tests.node.rejections.sent_files import send
from tests.upgrades.old_homes import run_sql

pytestmark = pytest.mark.expensive

# ruff: noqa: F811 - the fixtures


async def upgrade_results(practice):
    await practice.results.outbox.execute("PRAGMA user_version = 0")
    convert_outbox(practice.node.home)
    for _ in range(2):
        await file_results(practice.node.service)


async def test_a_result_that_0_4_0_has_queued_needs_no_staff(practice):
    await send(practice.node, image(ONE, StudyDate="20010203"))
    signed = await practice.node.service.reports.sign(ONE, "Normal.", signer="Dr. A")
    await practice.set({"hl7.send_to": ""})
    await practice.results.outbox.add(Channel.HL7, ONE, signed.uid, 0)
    await upgrade_results(practice)
    await practice.listen()
    assert (await practice.settle(), sent(practice, "OBR", 25)) == ([], ["F"])


async def test_a_result_that_0_4_0_has_sent_is_withdrawn_from_now_on(practice):
    await report(practice)
    await practice.results.outbox.execute("DELETE FROM filed")
    await upgrade_results(practice)
    await correct(practice, ONE)
    await practice.settle()
    assert charted(practice) == [("7", f"P{ONE}", "W")]


async def test_an_erasure_from_before_the_upgrade_withdraws_nothing(practice):
    series = [(await report(practice)).series_uid]
    await practice.results.outbox.execute("DELETE FROM filed")
    await practice.node.service.erasures.erase(ONE, "wrong-patient", series=series, confirmed=True)
    await upgrade_results(practice)
    await practice.node.service.decisions.reconcile([ONE])
    assert (await practice.settle(), practice.messages) == ([], [])


@pytest.mark.parametrize("event", ["A08", "A40"])
async def test_a_proposal_of_0_5_0_goes_on_waiting(clinic, event):
    def drop_announcements():
        run_sql(clinic.local.home.practice, "DROP TABLE announcements")

    await clinic.add_study()
    await clinic.accept(order(), change(event))
    (stored,) = await derived(clinic)
    assert await derived(await restarted(clinic, drop_announcements)) == [stored]
