"""Studies without copy and backup need attention, and all reports say so."""

import pytest

from meshpacs.cli.commands.status import problem_lines
from meshpacs.common.problems import Health
from meshpacs.node.core.view_json import to_json
from meshpacs.node.s3.setup import S3Setup
from tests.node.backup.backed_up_nodes import save
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, browser, file


async def risks(node):
    status, health = await node.service.status.report(), await node.service.health.report()
    assert [*status.risks] == [each for each in health.troubles if "no backup" in each.what]
    assert status.level is Health.FINE, "scripts rely on its exit code"
    return " ".join(each.what for each in status.risks)


@pytest.mark.parametrize("is_scheduled", [False, True])
async def test_a_lone_clinic_needs_attention_until_a_backup_counts(tmp_path, is_scheduled):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        assert not await risks(nord), "there is nothing to lose"
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        assert "One failed disk" in await risks(nord)
        assert "at risk" in str(next(problem_lines(to_json(await nord.service.status.report()))))
        page = (await (await browser(nord.service, tmp_path)).get("/mesh")).body
        assert b"there is no backup.</b>" in page
        if is_scheduled:
            await nord.service.change_settings({"backup.folder": str(tmp_path / "backup")})
        else:
            await save(nord, tmp_path / "backup", encrypt=None)
        (risk,) = (await nord.service.status.report()).risks
        assert "backup-key" in risk.mend
        setup = S3Setup(nord.home)
        setup.confirm_key(setup.key())
        assert not await risks(nord)


async def test_with_replication_only_studies_that_stay_inside_need_a_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2)
        await mesh.member("Sued", nord, copies_least=2)
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        assert not await risks(nord)
        await nord.service.restrictions.restrict("4711")
        assert "may not keep" in await risks(nord)
