"""A founder hands the studies of a member that has left to another one."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, Level, first_text
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import OwnQuery, Query
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


def states(node):
    return [view.state for view in node.service.handovers.all()]


async def said(node):
    health = await node.service.health.report()
    return [" ".join(each.what for each in found) for found in (health.troubles, health.notes)]


async def issuers(node):
    found = await node.find(Query(Level.STUDY, ((ISSUER_OF_PATIENT_ID, ()),)))
    return {first_text(match.record, ISSUER_OF_PATIENT_ID) for match in found.matches}


async def test_a_successor_with_the_same_name_owns_the_studies_with_their_issuer(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        old = await mesh.member("Sued", nord, issuer="OLD")
        await old.take_in(tmp_path / "1", {"1": instance(1)})
        await nord.fetch(STUDY)
        with pytest.raises(LocalFault, match="does not match any retired or revoked clinic"):
            await nord.service.handovers.offer("Sued", "Nord")
        await old.stop()
        await nord.service.membership.revoke("Sued")
        assert "Sued has no successor, and owns 1 study" in (await said(nord))[1]

        mesh.folder = tmp_path / "again"
        new = await mesh.member("Sued", nord, issuer="NEW")
        with pytest.raises(LocalFault, match="not offered to this clinic"):
            await new.service.handovers.accept("Sued")
        with pytest.raises(LocalFault, match="no founder's key"):
            await new.service.handovers.offer("Sued", "Sued")
        await nord.service.handovers.offer("Sued", "Sued")
        await until(lambda: states(new) == ["offered"])
        assert "offers the studies of Sued" in (await said(new))[0]
        assert (await new.service.own_studies.lacking()).studies == ()

        await new.service.handovers.accept("Sued")
        await until(lambda: states(nord) == ["accepted"])
        troubles, notes = await said(nord)
        assert "Sued has taken over" in troubles
        assert "no successor" not in notes
        assert (await new.service.own_studies.lacking()).studies == (STUDY,)
        await new.fetch(STUDY)
        for node in (nord, new):
            assert [*node.service.ownership.parts(STUDY)] == [new.context.node]
            unread = OwnQuery(
                Level.STUDY, order=NEWEST_FIRST, reported=False, priors_before="29990101"
            )
            assert len((await node.find(unread, local_only=True)).matches) == (node is new)
        assert await issuers(new) == {"OLD"}
        await new.take_in(tmp_path / "1", {"2": instance(2)})
        await nord.fetch(STUDY)
        assert await issuers(new) == {"OLD"}


async def test_a_handover_can_be_stopped_for_seven_days_by_founder_and_successor(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        await sued.take_in(tmp_path / "1", {"1": instance(1)})
        await nord.fetch(STUDY)
        await nord.service.departures.retire("Sued", confirmed=True)
        handovers, owns = nord.service.handovers, nord.service.ownership.owns
        assert (await handovers.offer("Sued", "Nord")).state == "accepted"
        assert owns(STUDY)
        with pytest.raises(LocalFault, match="are handed to Nord"):
            await handovers.offer("Sued", "West")
        await until(west.service.handovers.successors)
        assert "Nord has taken over" in (await said(west))[0]
        assert [await handovers.acknowledge(), await handovers.acknowledge()] == [True, False]
        assert ["Nord has taken over" in each for each in await said(nord)] == [False, True]
        with pytest.raises(LocalFault, match="Only Nord and the founding clinic"):
            await west.service.handovers.stop("Sued")
        assert (await handovers.stop("Sued")).state == "stopped"
        assert not owns(STUDY)

        await handovers.offer("Sued", "Nord")
        assert "Nord has taken over" in (await said(nord))[0]  # each needs its own acknowledgement
        later_s = handovers.all()[0].offered_us // 1_000_000 + STOPPABLE_S + 60
        monkeypatch.setattr(NoteStore, "now_s", later_s)
        assert states(nord) == ["final", "stopped"]
        assert await handovers.problems() == []
        with pytest.raises(LocalFault, match="became final"):
            await handovers.stop("Sued")


async def test_a_successor_reports_its_own_part_of_a_study_that_its_predecessor_erased(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        for number, node in enumerate((nord, sued), 1):
            await node.take_in(tmp_path / str(number), {"a": instance(number)})
        await sued.service.erasures.erase(STUDY, "requested", confirmed=True)

        async def is_reported():
            await nord.service.erasures.erased_copies.apply()
            return "still shares its own part" in (await said(nord))[0]

        await until(is_reported)
        await nord.service.departures.retire("Sued", confirmed=True)
        await nord.service.handovers.offer("Sued", "Nord")
        assert await is_reported()
        await nord.service.erasures.erase(STUDY, "requested", confirmed=True)
        assert not await is_reported()
