"""Each no, and each erasure, reaches or names the laboratories that have the study."""

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.collections.wording import opt_out_findings
from meshpacs.node.erasure.wording import plan_findings
from meshpacs.node.membership.wording import departure_findings
from tests.features.research.collections.lab import ct, research, store
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.fixture
async def released(tmp_path):
    async with research(tmp_path, released=True) as found:
        yield found


async def test_a_laboratory_is_named_until_it_has_confirmed_the_deletion(released):
    north = released.north.service
    await released.lab.stop()
    erased = await north.erasures.erase("1.2.826.0.1.1", "requested", confirmed=True)
    assert "Lab (lungs)" in " ".join(plan_findings(erased))
    assert (await north.consents.withdraw("ID77B")).laboratories.unconfirmed == ("Lab (lungs)",)
    await north.collections.sources.refresh(released.at(released.north))
    assert "from Lab" in (await north.collections.sent.problems())[0].what
    await released.lab.start()
    await released.settled(released.north)
    assert [each.laboratories.unconfirmed for each in await north.erasure_list.erasures()] == [
        (),
        (),
    ]
    assert not await north.collections.sent.problems()
    await until(lambda: not north.collections.sent.readers_of(north.node))


async def test_an_opt_out_at_a_second_owner_reaches_the_laboratory(released):
    await store(released.north, ct(3, "C"))
    await released.north.service.collections.opt_out(PatientId("ID77C", ""))
    await until(lambda: len(released.at(released.lab).archive.study_uids()) == 2)


async def test_a_retirement_and_a_successors_opt_out_name_the_laboratory(released):
    north, south = released.north.service, released.south.service.node
    await released.north.fetch("1.2.826.0.1.3")
    await until(lambda: north.collections.sent.readers_of(south))
    leaving = await north.departures.retire("South", confirmed=True)
    assert "released studies to Lab" in " ".join(departure_findings(leaving))
    await north.membership.revoke("South")
    await north.handovers.offer("South", "North")
    await north.handovers.accept("South")
    (view,) = await north.collections.opt_out(PatientId("ID77C", ""))
    assert "released studies to Lab" in str(list(opt_out_findings(view)))
    (own,) = await north.collections.opt_out(PatientId("ID77A", ""))
    assert not own.unreachable
