"""Old studies make room, oldest first, and only those that enough other clinics keep."""

from datetime import date, timedelta

import pytest
import trio

from meshpacs.cli.commands.delete import _old_sentences
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S
from meshpacs.common.structs import replace
from meshpacs.features.reports.store import StudyOrigin
from meshpacs.features.reports.views import DraftView
from meshpacs.node.core.view_json import to_json
from meshpacs.node.disk_space import old_studies as old_studies_module
from meshpacs.node.disk_space.old_studies import AgeOrSize
from tests.features.export.test_archive_export import blob, image, take_in
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive

ALL = AgeOrSize(older_than_days=0)
FIRST = "1.2.3.1"


def dated(study, days_ago, number=1):
    day = date.today() - timedelta(days=days_ago)  # noqa: DTZ011
    return image(study, number, StudyDate=f"{day:%Y%m%d}")


def here(node):
    return sorted(int(uid.rpartition(".")[2]) for uid in node.context.archive.study_uids())


async def leased(node, holders):
    """Wait until the three studies have so many other holders each."""
    with trio.fail_after(120):
        while (
            sum(len(s.holders) for s in await node.service.copies.leased_elsewhere()) < 3 * holders
        ):
            await trio.sleep(1)


@pytest.fixture
async def clinics(tmp_path):
    """Nord has the studies 1 to 3, the first being the oldest. Sued and West have copies."""
    async with local_mesh(tmp_path, simulated=True) as mesh:
        settings = {"copies_least": 2, "copies_space_gib": 1}
        nord = await mesh.founder(**settings)
        others = [await mesh.member(name, nord, **settings) for name in ("Sued", "West")]
        await take_in(nord, dated(2, 200), dated(3, 100), dated(1, 300))
        await leased(nord, 1)
        await nord.service.copies.replace_own(*nord.context.archive.study_uids())
        await leased(nord, 2)
        yield nord, *others


async def test_a_few_studies_stay_of_which_only_the_owner_knows_that_they_wait(
    clinics, monkeypatch
):
    nord = clinics[0]
    nord.context.archive.mark_need([FIRST, "1.2.3.2"], 0, mark=True)
    assert (await nord.service.old_studies.delete(ALL)).studies == 1
    assert here(nord) == [1, 2]
    monkeypatch.setattr(old_studies_module, "MAX_KEPT_UNREAD", 1)
    assert (await nord.service.old_studies.delete(ALL)).studies == 1


async def test_studies_go_by_age_after_a_preview_that_deletes_nothing(clinics):
    nord, sued, _ = clinics
    selection = AgeOrSize(older_than_days=150)
    preview = await nord.service.old_studies.preview(selection)
    assert (preview.studies, here(nord)) == (2, [1, 2, 3])
    assert await nord.service.old_studies.delete(selection) == replace(preview, deleted=True)
    assert here(nord) == [3]
    assert (await sued.service.old_studies.delete(ALL)).studies == 0  # they are not its own
    await trio.sleep(70)
    assert (here(nord), here(sued)) == ([3], [1, 2, 3])
    assert (await nord.service.copies.overview()).owed == 0
    await nord.fetch(FIRST)
    assert here(nord) == [1, 3]


async def test_the_oldest_go_until_enough_is_free_and_never_more_than_was_shown(
    clinics, monkeypatch
):
    nord, _, west = clinics
    old_studies = nord.service.old_studies
    assert (await old_studies.delete(replace(ALL, most=0))).studies == 0
    assert (await old_studies.delete(replace(ALL, newest=date(2000, 1, 1)))).studies == 0
    monkeypatch.setattr(nord.context.archive.disk, "free_bytes", lambda: 10**10 - 1)
    damaged = blob(west, f"{FIRST}.1.1")
    damaged.write_bytes(damaged.read_bytes()[:-2] + b"??")
    view = await old_studies.delete(AgeOrSize(free_gb=10))
    assert (here(nord), view.kept, view.lacking_bytes) == ([1, 3], {"copies": 1}, 0)
    assert (await old_studies.preview(AgeOrSize(free_gb=11))).lacking_bytes > 0
    (sentence,) = _old_sentences(to_json(await old_studies.preview(AgeOrSize(free_gb=9))))
    assert "free already" in sentence
    with pytest.raises(LocalFault, match="not clear"):
        await old_studies.delete(AgeOrSize())


async def test_a_recent_arrival_with_an_old_date_is_the_last_to_make_room(clinics, monkeypatch):
    nord = clinics[0]
    await nord.service.copies.store.execute(
        "UPDATE studies SET changed_s = changed_s - ? WHERE study_uid != ?", 40 * DAY_S, FIRST
    )
    monkeypatch.setattr(nord.context.archive.disk, "free_bytes", lambda: 10**10 - 1)
    await nord.service.old_studies.delete(AgeOrSize(free_gb=10))
    assert here(nord) == [1, 3]


async def hold(nord, *_):
    await nord.service.holds.hold(FIRST, "retention")


async def restrict(nord, *_):
    await nord.service.restrictions.restrict("P1")


async def write_draft(nord, *_):
    store = nord.service.reports.submissions.store
    await store.save(DraftView("1", FIRST, "eva", "Text"), StudyOrigin(FIRST, nord.context.node, 0))


async def share(nord, *_):
    nord.service.hooks.pinned.append(lambda: [FIRST])


async def receive_late(nord, *_):
    await take_in(nord, dated(1, 300, 2))


async def fail_proof(nord, sued, _):
    store = nord.service.copies.store
    await store.do(lambda _: store.table.set_proved(sued.context.node, FIRST, proved=False))


async def end_lease(nord, *_):
    await nord.service.copies.store.execute(
        "UPDATE copies SET until_s = 1 WHERE holder != ?"
        " AND study = (SELECT study FROM studies WHERE study_uid = ?)",
        nord.context.node,
        FIRST,
    )


CHANGES = [
    (hold, "hold"),
    (restrict, "restriction"),
    (write_draft, "work"),
    (share, "work"),
    (receive_late, "copies"),
    (fail_proof, "copies"),
]


@pytest.mark.parametrize(("change", "reason"), CHANGES)
async def test_a_study_that_must_stay_is_counted_and_passed_over(clinics, change, reason):
    nord = clinics[0]
    await change(*clinics)
    assert (await nord.service.old_studies.preview(ALL)).kept == {reason: 1}
    assert (await nord.service.old_studies.delete(ALL)).kept == {reason: 1}
    assert here(nord) == [1]


@pytest.mark.parametrize("change", [end_lease, *(change for change, _ in CHANGES)])
async def test_a_change_while_the_holders_verify_keeps_the_study(clinics, change, monkeypatch):
    nord = clinics[0]
    verified = nord.service.deletion._verified

    async def changing(*arguments):
        holdings = await verified(*arguments)
        await change(*clinics)
        return holdings

    monkeypatch.setattr(nord.service.deletion, "_verified", changing)
    view = await nord.service.old_studies.delete(AgeOrSize(older_than_days=250))
    assert (view.studies, here(nord)) == (0, [1, 2, 3])


async def test_only_a_confirmed_deletion_has_copies_made_and_only_of_the_selected(clinics):
    nord, sued, west = clinics
    await take_in(nord, dated(4, 500), dated(5, 10))
    selection = AgeOrSize(older_than_days=400)
    await trio.sleep(20)
    assert (await nord.service.old_studies.preview(selection)).waiting == 1
    await trio.sleep(10)
    assert sorted(here(sued) + here(west))[6:] == [4, 5]
    await nord.service.old_studies.delete(selection)
    await trio.sleep(20)
    assert sorted(here(sued) + here(west))[6:] == [4, 4, 5]
    assert here(nord) == [1, 2, 3, 5]


async def test_a_study_with_a_second_owner_stays(clinics):
    nord, sued, _ = clinics
    await take_in(sued, dated(1, 300, 2))
    await trio.sleep(70)
    assert (await nord.service.old_studies.delete(ALL)).kept == {"owners": 1}


@pytest.mark.parametrize("why", ["retention", "barred", "off"])
async def test_all_stay_within_their_retention_or_with_one_usable_holder(clinics, why):
    nord, _, west = clinics
    if why == "off":
        await west.stop()
    else:
        await nord.stop()
        nord.flags |= (
            {"retention_years": 1} if why == "retention" else {"copies_members": ("Sued",)}
        )
        await nord.start()
        await trio.sleep(30)
    view = await nord.service.old_studies.delete(ALL)
    assert view.kept == {"retention" if why == "retention" else "copies": 3}
    assert view.unreachable == (("West",) if why == "off" else ())
    assert ("No answer from West" in " ".join(_old_sentences(to_json(view)))) == (why == "off")
    assert here(nord) == [1, 2, 3]


async def test_the_page_shows_the_disk_and_deletes_what_its_preview_has_shown(clinics):
    nord, sued, _ = clinics
    stored = nord.context.archive.stored_bytes()
    assert (await nord.service.disk_use()).own_bytes == stored
    assert (await sued.service.disk_use()).copies_bytes == stored
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    assert "Other files" in (await browser.get("/settings/disk")).body.decode()
    assert "not clear" in (await browser.get("/settings/disk?days=&free=")).body.decode()
    assert "free already" in (await browser.get("/settings/disk?free=0")).body.decode()
    page = (await browser.get("/settings/disk?days=150", accept_language="de")).body.decode()
    assert "2 Studien hier löschen" in page
    form = {"days": "150", "most": "1", "newest": "9999-01-01"}
    assert "was deleted here" in (await browser.post("/settings/disk", form)).body.decode()
    assert here(nord) == [2, 3]
