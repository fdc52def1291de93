"""Only a source learns its patients' pseudonyms, and its audit log says so."""

import pytest

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.collections.sources import review_name
from meshpacs.node.audit.browsing import AuditFilter
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.web.users import UserRole
from tests.features.research.collections.lab import ct, research, store
from tests.features.research.datasets.laboratory import commands
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive


async def table(found, node):
    return await node.service.collections.pseudonym_tables.of_collection(found.at(node))


async def test_the_table_has_the_released_pseudonyms_until_a_patient_is_withdrawn(tmp_path):
    file = tmp_path / "table.csv"
    async with research(tmp_path, released=True) as found, commands(found.north) as run:
        service = found.north.service
        rows = (await run("collection", "pseudonyms", "lungs", file, "--json")).json["patients"]
        assert [each["patient_id"] for each in rows] == ["ID77A", "ID77B"]
        fetched = {study.pseudonym: study for _, study in found.at(found.lab).offered.values()}
        assert [fetched[each["pseudonym"]].instances for each in rows] == [2, 1]
        person = await browser(service, tmp_path, UserRole.ADMINISTRATOR)
        assert (await person.post("/requests/lungs/pseudonyms")).body == file.read_bytes()

        assert "exists" in (await run("collection", "pseudonyms", "lungs", file)).err
        (tmp_path / "croissant.json").touch()
        assert "must not be" in (await run("collection", "pseudonyms", "lungs", tmp_path / "b")).err
        with pytest.raises(LocalFault, match="does not contribute"):
            await table(found, found.lab)
        entries = await service.audit.newest(AuditFilter())
        assert len({each.user for _, each in entries if "of pseudonyms" in each.detail}) == 2

        await service.erasures.erase("1.2.826.0.1.1", "wrong-patient", confirmed=True)
        assert [each.patient_id for each in await table(found, found.north)] == ["ID77B"]
        await service.collections.opt_out(PatientId("ID77B", "NORTH"))
        assert await table(found, found.north) == []


async def test_doubtful_ids_are_reported_and_no_table_leaves_unaudited(tmp_path, monkeypatch):
    async with research(tmp_path) as found:
        north = found.north
        namesake = ct(4, "B", PatientBirthDate="19900101")
        await store(north, namesake, ct(5, "D"), ct(5, "E", series=2))
        await found.ask()
        await found.release(north)
        rows = await table(found, north)
        assert [(e.patient_id, bool(e.pseudonym), *e.remarks) for e in rows] == [
            ("ID77A", True), *[("ID77B", True, "two_people_one_id")] * 2,
            ("ID77D", False, "one_study_two_ids"), ("ID77E", False, "one_study_two_ids"),
        ]  # fmt: skip
        monkeypatch.setattr(north.service.audit, "_write_waiting", lambda: False)
        with pytest.raises(Unavailable, match="audit log"):
            await table(found, north)


async def test_the_table_of_a_review_follows_corrections_and_restrictions(tmp_path):
    async with research(tmp_path) as found:
        await found.ask()
        await found.prepare(found.north)
        service, values = found.north.service, typed_values("Meier, Eva", "4712", None, None)
        await service.patient_corrections.correct("1.2.826.0.1.1", "", values, confirmed=True)
        await service.restrictions.restrict("ID77B")
        name = review_name(found.at(found.north))
        rows = await service.collections.pseudonym_tables.of_review(name)
        assert [(each.patient_id, each.pseudonym) for each in rows] == [("4712", "")]
