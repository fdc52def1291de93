"""Older homes are asked for an Issuer of Patient ID, and studies of two people are reported."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.common.problems import Health
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.default_issuer import default_issuer
from meshpacs.node.corrections.patient_corrections import typed_values
from tests.archive.versions.test_split_studies import as_of_earlier_release, never_split
from tests.features.practice_software.results.practice import image
from tests.node.ownership.test_handovers import states
from tests.node.rejections.sent_files import send
from tests.node.restrictions.test_covered_studies import notes
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until


@pytest.mark.parametrize(
    ("name", "issuer"),
    [
        ("Klinik Süd & Co^", "KLINIK-SUED-CO-ABABABAB"),
        ("山田病院", "CLINIC-ABABABAB"),
        ("x" * 64, "X" * 24 + "-ABABABAB"),
    ],
)
def test_the_default_issuer_is_plain_and_short(name, issuer):
    assert default_issuer(name, NodeId(b"\xab" * 32)) == issuer


async def test_only_a_home_without_an_issuer_is_asked_for_one_and_stays_fine(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        old = await mesh.founder(issuer="")
        new = await mesh.member("Sued", old)
        assert new.service.patients.own_issuer == default_issuer("Sued", new.context.node)
        assert "dicom.issuer" not in str((await new.service.health.report()).notes)
        health = await old.service.health.report()
        assert health.level is Health.FINE
        assert f"dicom.issuer={default_issuer('Nord', old.context.node)}" in str(health.notes)


@pytest.mark.expensive
async def test_a_clinic_that_joins_again_is_told_its_issuer_and_keeps_its_restrictions(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        old = await mesh.member("Sued", nord)
        await old.take_in(tmp_path / "1", {"1": study(1)})
        await old.service.restrictions.restrict("7")
        await until(lambda: notes(nord, Act.RESTRICT))
        issuer = old.service.patients.own_issuer
        await old.stop()
        await nord.service.membership.revoke("Sued")
        mesh.folder = tmp_path / "again"
        new = await mesh.member("Sued", nord)
        assert any(issuer in each.mend for each in (await new.service.health.report()).notes)
        await nord.service.handovers.offer("Sued", "Sued")
        await until(lambda: states(new) == ["offered"])
        await new.service.handovers.accept("Sued")
        await new.take_in(tmp_path / "1", {"1": study(1)})
        await new.service.restrictions.catch_up()
        await new.take_in(tmp_path / "2", {"2": study(2)})
        assert not (await nord.find()).matches


async def test_two_people_that_were_stored_as_one_are_reported_until_corrected(
    tmp_path, monkeypatch
):
    async def reported():
        notes = (await nord.service.health.report()).notes
        return [each.what for each in notes if "two patients" in each.what]

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with monkeypatch.context() as earlier:
            earlier.setattr(
                "meshpacs.archive.index.patient_and_study_rows.is_another_persons", never_split
            )
            await send(nord, image("1.1"))
            await send(nord, image("1.1", 2, PatientName="Fremd^Karl", PatientBirthDate=""))
        assert await reported() == []
        await nord.stop()
        as_of_earlier_release(tmp_path)
        await nord.start()
        await until(nord.context.archive.split_studies.with_two_patients)
        assert await reported() == ["These studies have images of two patients: 1.1."]
        values = typed_values("Müller, Eva", None, "1970-01-31", None)
        await nord.service.patient_corrections.correct("1.1", "", values, confirmed=True)
        assert await reported() == []
