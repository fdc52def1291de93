"""Studies that came in here are kept as long as the law says; copies of others may go."""

from datetime import date
from io import BytesIO

import pytest
from pydicom import dcmread

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.node.erasure.retention import BIRTH_DATE, STUDY_DATE, keep_until
from tests.node.whole_nodes import local_mesh, study

UID = "1.2.826.0.1.1"


@pytest.mark.parametrize(
    ("made", "born", "until"),
    [
        ("20160105", "19700214", date(2026, 1, 5)),
        ("20160105", "20100301", date(2038, 3, 1)),  # a minor
        ("20160105", "19990301", date(2027, 3, 1)),
        ("20160105", "19980106", date(2026, 1, 6)),  # the day before the 18th birthday
        ("2016.01.05", "", date(2026, 1, 5)),
        ("20160229", "", date(2026, 3, 1)),
        ("", "19700214", None),
        ("20160105", "99991231", date.max),  # wrong dates of some machines
        ("99991231", "", date.max),
    ],
)
def test_a_study_is_kept_for_ten_years_and_those_of_minors_until_a_birthday(made, born, until):
    assert keep_until({STUDY_DATE: (made,), BIRTH_DATE: (born,)}, 10, 28) == until


def test_a_patient_is_no_minor_from_the_eighteenth_birthday_on():
    record = {STUDY_DATE: ("20160105",), BIRTH_DATE: ("19980105",)}
    assert keep_until(record, 5, 28) == date(2021, 1, 5)


def dated(file, day):
    data = dcmread(BytesIO(file))
    data.StudyDate = day
    written = BytesIO()
    data.save_as(written)
    return written.getvalue()


async def test_only_the_clinic_where_a_study_came_in_must_keep_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        await north.take_in(tmp_path / "files", {"a.dcm": dated(study(1), "20160105")})
        await south.fetch(UID)
        for node in (north, south):
            with pytest.raises(LocalFault, match="No retention period"):
                await node.service.deletion.retention.expired()
            config = node.context.config
            config.config = replace(config.config, retention_years=150)
        with pytest.raises(LocalFault, match="must be kept until"):
            await north.service.deletion.delete(UID, confirmed=True)
        with pytest.raises(LocalFault, match="must be kept until"):
            await north.service.erasures.erase(UID, "test", confirmed=True)
        assert not (await north.service.deletion.retention.expired()).studies
        await south.service.deletion.delete(UID, confirmed=True)
        config = north.context.config
        config.config = replace(config.config, retention_years=1)
        (expired,) = (await north.service.deletion.retention.expired()).studies
        assert expired.study_uid == UID
        await north.service.deletion.delete(UID, even_if_last=True, confirmed=True)
