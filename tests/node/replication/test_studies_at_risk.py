"""The list of studies at risk agrees with the counts, and names only whom a user may know."""

import shutil
from collections import Counter

import pytest

from meshpacs.cli.commands.copies import overview_lines
from meshpacs.cli.output import print_lines
from meshpacs.node.core.view_json import to_json
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.replication.studies_at_risk import ALL
from meshpacs.node.replication.views import Risk
from tests.node.readers.practices import OTHER, STUDY, practices
from tests.node.replication.copy_counts import kept
from tests.waiting import until
from tests.web.page.browser import Browser


async def at_risk(node):
    """Each entry's patient by its study and risk, after a comparison with the counts."""
    view = await node.service.at_risk.overview(ALL)
    counts = (view.lost, len(view.incomplete), view.out_of_reach, view.only_here, view.restricted)
    assert Counter(entry.risk for entry in view.at_risk) == Counter(
        dict(zip(Risk, counts, strict=True))
    )
    assert all(entry.study_date for entry in view.at_risk)
    assert not view.at_risk_more
    return {(entry.study_uid, entry.risk): entry.patient_name for entry in view.at_risk}


async def until_listed(node, *entries):
    async def is_listed():
        return (await at_risk(node)).keys() == set(entries)

    await until(is_listed)
    return await at_risk(node)


@pytest.fixture
async def three(tmp_path):
    async with practices(tmp_path) as running:
        await until(lambda: kept(running.west) == {STUDY: 2, OTHER: 2})
        yield running


@pytest.mark.expensive
async def test_a_deleted_study_exists_once_and_is_out_of_reach_while_its_holder_is_off(three):
    west = three.west
    assert await at_risk(west) == {}
    await west.service.deletion.delete(STUDY, confirmed=True)
    await until_listed(west, (STUDY, Risk.ONCE))
    await three.nord.stop()
    await until_listed(west, (STUDY, Risk.OUT_OF_REACH), (STUDY, Risk.ONCE))
    assert "Muster" in (await at_risk(west))[STUDY, Risk.OUT_OF_REACH]
    first = await west.service.at_risk.overview(range(1))
    assert (first.owed, first.ready_s) == (1, None)
    second = await west.service.at_risk.overview(range(1, 2))
    assert [(e.risk, e.holders) for e in first.at_risk] == [(Risk.OUT_OF_REACH, ("Nord",))]
    assert (first.at_risk_more, second.at_risk_more, second.at_risk[0].risk) == (1, 0, Risk.ONCE)
    await three.nord.start()
    await until_listed(west, (STUDY, Risk.ONCE))


@pytest.mark.expensive
async def test_a_study_that_only_waits_for_a_closed_clinic_is_listed_last(three):
    west = three.west
    await west.service.deletion.delete(STUDY, confirmed=True)
    await three.nord.service.clean_stop.run()
    await three.nord.stop()
    listed = await until_listed(west, (STUDY, Risk.OUT_OF_REACH), (STUDY, Risk.ONCE))
    assert [risk for _, risk in listed] == [Risk.ONCE, Risk.OUT_OF_REACH]


@pytest.mark.expensive
async def test_lost_studies_are_named_to_users_only(three, tmp_path, capsys):
    west, nord = three.west, three.nord
    values = typed_values("Richtig, Anna", None, None, None)
    await west.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    for node in (west, nord):
        await node.stop()
    for node in (nord, west):
        for folder in node.home.archive.glob("[bf]*/??"):
            shutil.rmtree(folder)
        await node.start()
    listed = await until_listed(west, (STUDY, Risk.LOST), (OTHER, Risk.LOST))
    assert listed[STUDY, Risk.LOST] == "Richtig^Anna"

    print_lines(*overview_lines(to_json(await west.service.at_risk.overview())))
    assert "Richtig" in capsys.readouterr().out
    browser = Browser(west.service, tmp_path / "web")
    await browser.sign_in()
    for path in ("/mesh?view=copies", "/mesh/state?view=copies&from=x"):
        assert b"Richtig, Anna" in (await browser.get(path)).body
    for path in ("/mesh", "/metrics", "/mesh?view=copies&from=2"):
        reply = await browser.get(path)
        assert (reply.status, b"Richtig" in reply.body) == (200, False)
    health = str(await west.service.health.report())
    assert "`meshpacs copies` lists" in health
    assert "Richtig" not in health


@pytest.mark.expensive
async def test_a_restricted_study_is_named_at_its_owner_unless_it_may_not_be_read(
    three, monkeypatch, tmp_path
):
    west = three.west
    await west.service.restrictions.restrict("Muster-7")
    assert "Muster" in (await until_listed(west, (STUDY, Risk.RESTRICTED)))[STUDY, Risk.RESTRICTED]
    assert await at_risk(three.nord) == {}
    browser = Browser(west.service, tmp_path / "web")
    await browser.sign_in()
    page = (await browser.get("/mesh?view=copies")).body
    assert b"1 study exists only here" in page
    assert b"exist only once</a></dt><dd>1</dd>" in page
    monkeypatch.setattr(west.context.archive.visibility, "returned", lambda: frozenset({STUDY}))
    view = await west.service.at_risk.overview()
    assert (view.at_risk, view.at_risk_hidden) == ((), 1)
