"""North hides its patients. South has them and is a non-partner, and East is North's partner."""

import pytest
import trio

from meshpacs.common import members
from meshpacs.common.ids import SECOND
from meshpacs.common.limits import MAX_NAMED_PATIENTS
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol.messages import NameBoxes, Noted, OfferedPoints, SeekPatients
from meshpacs.node.core.member_requests import request
from meshpacs.node.hiding import answering, hidden_queries, name_exchange
from meshpacs.node.hiding.answering import HiddenAnswers
from meshpacs.node.readers.grants import Subject
from meshpacs.node.search.finder import ask_for_own_studies
from meshpacs.node.search.match_pages import all_matches
from meshpacs.query.parser import parse_query
from meshpacs.query.query import NamedPatient, Rules, Status
from tests.node.readers.practices import ANNA, OTHER, OTTO, STUDY, image, listed, receive, search
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until

pytestmark = pytest.mark.expensive

HER = NamedPatient("Muster^Anna", "19700214")
TWIN = "PatientName=Muster^Ida", ANNA[1]

in_simulated_time = pytest.mark.parametrize("clinics", [True], ids=["simulated"], indirect=True)


async def settle(*nodes):
    def records(node):
        return [node.context.roster.record(other.context.node) for other in nodes]

    await until(lambda: all(records(node) == records(nodes[0]) for node in nodes))


@pytest.fixture
async def clinics(tmp_path, request):
    async with local_mesh(tmp_path, simulated=getattr(request, "param", False)) as mesh:
        north = await mesh.founder("North", issuer="NORTH")
        south = await mesh.member("South", north, issuer="SOUTH")
        east = await mesh.member("East", north, issuer="EAST")
        await south.service.change_settings({"readers.browse": (), "copies.members": ()})
        await north.service.change_settings(
            {"readers.browse": (), "copies.members": ("East",), "copies.least": 2}
        )
        await settle(north, south, east)
        await receive(south, image(), image(OTHER, OTTO, "Quirling-8"))
        yield north, south, east


@pytest.fixture
def exchanges(monkeypatch):
    """The number of patients in each exchange that a non-partner has answered."""
    counts = []
    exchange = HiddenAnswers._exchange

    async def counting(self, link, sought):
        counts.append(len(sought))
        await exchange(self, link, sought)

    monkeypatch.setattr(HiddenAnswers, "_exchange", counting)
    return counts


def status(result, node):
    return next(one.status for one in result.report.members if one.node == node.context.node)


def is_granted(non_partner, asker, patient=HER):
    return non_partner.service.access.grants.has(asker.context.node, Subject.of(patient))


async def test_a_named_patient_is_found_completely_and_only_her_clinic_gets_a_grant(clinics):
    north, south, _ = clinics
    await receive(south, image("1.5", TWIN, "Muster-9"))
    found = await search(north, *ANNA)
    assert (uids(found), found.report.complete) == ([STUDY], True)
    assert is_granted(south, north)
    absent = await search(north, "PatientName=Klee^Anna", ANNA[1])
    assert (uids(absent), absent.report.complete) == ([], True)
    assert not is_granted(south, north, HER._replace(name="Klee^Anna"))


async def test_a_partner_searches_for_the_true_query(clinics):
    north, south, east = clinics
    await receive(east, image("1.6", OTTO, "E-1"))
    found = await search(north, "PatientName=Quir*")
    assert (uids(found), found.report.withholding) == (["1.6"], (south.context.node,))


async def test_a_partner_that_cannot_open_the_envelope_refuses(clinics, monkeypatch):
    north, _, east = clinics
    monkeypatch.setattr(hidden_queries, "open_envelope", lambda *_, **__: None)
    assert status(await search(north, *ANNA), east) is Status.REFUSED


async def test_a_query_that_names_nobody_finds_the_patients_named_before(clinics, exchanges):
    north, _, _ = clinics
    assert not await listed(north, "PatientID=Muster-7")
    assert await listed(north, *ANNA) == {STUDY}
    assert await listed(north, "PatientID=Muster-7") == {STUDY}
    assert await listed(north, "PatientName=Mus*") == {STUDY}
    assert exchanges == [1]


async def test_a_non_partner_that_lets_us_browse_answers_only_for_names(clinics):
    north, south, east = clinics
    await south.service.change_settings({"readers.browse": ("*",)})
    await settle(north, south, east)
    await receive(south, image("1.5", TWIN, "Muster-9"))
    assert (await search(north, "PatientName=Mus*")).report.withholding == (south.context.node,)
    assert await listed(north, *ANNA) == {STUDY}
    assert is_granted(south, north)


async def test_a_text_search_is_incomplete_even_with_a_name(clinics, exchanges):
    north, south, _ = clinics
    query = replace(parse_query(ANNA, Level.STUDY), text="knee")
    found = await north.service.finder.find_quickly(query)
    assert (uids(found), found.report.withholding, exchanges) == ([], (south.context.node,), [])


async def test_a_secret_key_below_the_level_is_reported(clinics):
    north, south, _ = clinics
    query = parse_query([*ANNA, "SeriesDescription=T1"], Level.STUDY, rules=Rules(relational=True))
    found = await north.service.finder.find_quickly(query)
    assert (uids(found), status(found, south)) == ([], Status.UNSUPPORTED)


async def test_an_outdated_non_partner_is_unsupported(clinics, monkeypatch):
    north, south, _ = clinics
    monkeypatch.setattr(members.Member, "outdated", property(lambda member: member.name == "South"))
    found = await search(north, *ANNA)
    assert (status(found, south), found.report.covered) == (Status.UNSUPPORTED, False)


async def test_a_truncated_answer_stays_so_although_no_row_matches(clinics):
    north, south, _ = clinics
    await receive(south, image("1.5", ANNA, "Muster-9"))
    query = parse_query([*ANNA, "AccessionNumber=none"], Level.STUDY, limit=1)
    found = await north.service.finder.find_quickly(query)
    assert (uids(found), found.truncated) == ([], True)


async def test_the_further_pages_of_a_non_partner_are_hidden_too(clinics, monkeypatch):
    north, south, _ = clinics
    await receive(south, image("1.5", ANNA, "Muster-9"), image("1.6", ANNA, "Muster-9"))
    asked = []
    sources = south.service.member_sources
    unhide = sources.query_to_search
    monkeypatch.setattr(sources, "query_to_search", lambda *of: asked.append(of) or unhide(*of))
    query = parse_query([*ANNA, "PatientID=Muster-9"], Level.STUDY, limit=1)
    async with north.service.finder.find_pages(query, None) as pages:
        found = await all_matches(pages.next)
    assert (sorted(uids(found)), found.report.complete) == (["1.5", "1.6"], True)
    assert asked
    assert "Muster" not in repr(asked)


async def test_concurrent_and_repeated_queries_share_one_exchange(clinics, exchanges, monkeypatch):
    north, south, _ = clinics
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(search, north, *ANNA)
    await search(north, *ANNA)
    assert exchanges == [1]
    north.context.connections.boots[south.context.node] += 1
    await search(north, *ANNA)
    assert exchanges == [1, 1]


@in_simulated_time
async def test_a_late_exchange_is_reported_goes_on_and_is_awaited_only_once(clinics, monkeypatch):
    north, south, _ = clinics
    may_answer = trio.Event()
    exchange = HiddenAnswers._exchange

    async def hung(self, link, sought):
        await may_answer.wait()
        await exchange(self, link, sought)

    async def find(keys, budget_s):
        query = parse_query(keys, Level.STUDY)
        async with north.service.finder.find(query, None, budget_us=budget_s * SECOND) as finding:
            return await finding.result()

    monkeypatch.setattr(HiddenAnswers, "_exchange", hung)
    late = await find(ANNA, 30)
    assert (status(late, south), late.report.covered) == (Status.BUSY, False)
    with trio.fail_after(10):  # it would wait for 15 s
        assert status(await find(OTTO, 30), south) is Status.BUSY
    may_answer.set()
    await until(lambda: not north.service.hiding.introductions._running)
    assert is_granted(south, north)
    assert (await search(north, *ANNA)).report.complete


async def test_a_doctor_does_not_wait_behind_the_worklist(clinics, monkeypatch):
    north, south, _ = clinics
    exchange = HiddenAnswers._exchange
    began = trio.Event()

    async def slow_for_many(self, link, sought):
        if len(sought) > 1:
            began.set()
            await trio.sleep_forever()
        await exchange(self, link, sought)

    monkeypatch.setattr(HiddenAnswers, "_exchange", slow_for_many)
    worklist = [*(HER._replace(birth_date=f"19{year}0101") for year in range(50, 70)), HER]
    north.service.hiding.introductions.introduce_soon(worklist, south.context.node)
    await began.wait()
    found = await search(north, *ANNA)
    assert (uids(found), found.report.complete) == ([STUDY], True)


async def test_a_silent_member_is_not_dialled_and_its_answer_does_not_count(
    clinics, exchanges, monkeypatch
):
    north, south, _ = clinics
    driver = north.context.engine_driver
    with monkeypatch.context() as silence:
        silence.setattr(driver, "is_silent", lambda node: node == south.context.node)
        assert status(await search(north, *ANNA), south) is Status.BUSY
    await until(lambda: is_granted(south, north))  # since it has answered the flood
    assert exchanges == [1]


async def test_misses_count_once_hits_not_again_and_typed_names_keep_a_fifth(clinics):
    north, south, _ = clinics
    await south.service.change_settings({"readers.names_per_day": 5})
    introduce = north.service.hiding.introductions.introduce

    async def failures(*patients):
        found = await introduce(patients, [south.context.node], within_s=30, max_age_s=0)
        return list(found.values())

    others = [HER._replace(birth_date=f"19{year}0101") for year in range(50, 56)]
    assert await failures(*others[:5]) == [Status.REFUSED]
    assert await failures(*others[:4]) == await failures(HER) == await failures(HER) == []
    assert is_granted(south, north)
    assert await failures(others[5]) == [Status.REFUSED]


async def exchange_by_hand(asker, non_partner, patient=HER):
    """The number of points that a non-partner offers, and its last answer."""
    context = asker.context
    ids = {"asker": context.node, "non_partner": non_partner.context.node}
    pair = name_exchange.pair_of(context.stored_identity.mesh, **ids)
    seeking = name_exchange.seek(bytes(32), pair, patient, 0)
    async with context.connections.requests(non_partner.context.node) as link:
        (points,) = (await request(link, SeekPatients((seeking.sought,)), OfferedPoints)).points
        box = name_exchange.lock(pair, seeking, points, patient)
        return len(points), await request(link, NameBoxes((box,)), Noted)


@pytest.mark.parametrize("withheld_by", ["restriction", "block"])
async def test_a_withheld_patient_looks_like_an_absent_one(clinics, withheld_by):
    north, south, east = clinics
    absent = await exchange_by_hand(north, south, HER._replace(name="Klee^Anna"))
    if withheld_by == "restriction":
        await south.service.restrictions.restrict("Muster-7")
    else:
        await south.service.change_settings({"readers.blocked": ("North",)})
        await settle(north, south, east)
    assert await exchange_by_hand(north, south) == absent
    assert not is_granted(south, north)


async def test_repeated_exchanges_of_one_member_are_slowed_down(clinics, monkeypatch):
    north, south, east = clinics
    monkeypatch.setattr(answering, "PAUSE_S", 3)
    await exchange_by_hand(north, south)
    with trio.move_on_after(0.5) as waiting:
        await exchange_by_hand(north, south)
    assert waiting.cancelled_caught
    await exchange_by_hand(east, south)


async def test_a_non_partner_counts_its_lost_studies_only_of_named_patients(clinics):
    north, south, _ = clinics
    for path in south.home.folder.rglob("*"):
        if path.is_file() and path.stat().st_size < 9999 and b"Muster^Anna" in path.read_bytes():
            path.unlink()
    await south.stop()
    await south.start()
    archive = south.context.archive
    await until(
        lambda: archive.lost_studies(9) and north.context.connections.control(south.context.node)
    )

    async def lost(*keys):
        return sum(member.lost for member in (await search(north, *keys)).report.members)

    assert (await lost("PatientName=Mus*"), await lost(*OTTO), await lost(*ANNA)) == (0, 0, 1)


@pytest.mark.parametrize("limit", [1, 2000])
async def test_own_studies_are_found_at_a_non_partner_without_their_patient(
    clinics, exchanges, limit
):
    north, south, _ = clinics
    await receive(north, image("1.7", TWIN, "N-1"), image("1.8", TWIN, "N-2"))
    await search(south, *TWIN)
    await south.fetch("1.7")
    await south.fetch("1.8")
    exchanges.clear()
    query = parse_query(["PatientID=N-2\\Muster-7"], Level.STUDY, limit=limit)
    rows, report = await ask_for_own_studies(north.context, query)
    assert [row.studies[0].study_uid for row in rows[south.context.node]] == ["1.8"]
    assert (report.complete, exchanges) == (True, [])


async def test_a_repeated_query_keeps_its_bytes(clinics):
    north, _, _ = clinics
    sent = []
    for _ in range(2):
        async with north.service.finder.find(parse_query(ANNA, Level.STUDY), None) as finding:
            await finding.result()
            sent.append(finding.for_members)
    assert sent[0] == sent[1]
    assert sent[0].hidden.envelope


async def test_a_member_becomes_no_partner_by_opening_its_archive(clinics):
    north, south, east = clinics
    await south.service.change_settings({"readers.browse": ("North",)})
    await settle(north, south, east)
    assert north.context.non_partners() == {south.context.node}


async def test_a_blocked_holder_is_a_non_partner(clinics):
    north, south, east = clinics
    await north.service.change_settings({"readers.blocked": ("East",)})
    assert north.context.non_partners() == {south.context.node, east.context.node}


async def test_a_member_that_appears_during_the_exchange_is_no_partner(clinics, monkeypatch):
    north, south, _ = clinics
    roster = north.context.roster
    everyone = type(roster).members
    unseen = {south.context.node}
    introductions = north.service.hiding.introductions
    introduce = introductions.introduce

    async def while_south_joins(*arguments, **options):
        unseen.clear()
        return await introduce(*arguments, **options)

    def seen(of):
        left_out = unseen if of is roster else ()
        return {node: member for node, member in everyone(of).items() if node not in left_out}

    await north.service.change_settings({"copies.members": ()})
    monkeypatch.setattr(type(roster), "members", seen)
    monkeypatch.setattr(introductions, "introduce", while_south_joins)
    assert status(await search(north, *ANNA), south) is Status.BUSY
    assert not is_granted(south, north)


@pytest.mark.parametrize(
    ("year", "expected"), [(2062, Status.ANSWERED), (2162, Status.UNSUPPORTED)]
)
async def test_a_birth_date_in_the_future_is_found_or_reported(clinics, year, expected):
    north, south, _ = clinics
    keys = ANNA[0], f"PatientBirthDate={year}0214"
    await receive(south, image("1.5", keys, "Muster-9"))
    found = await search(north, *keys)
    assert (status(found, south), bool(uids(found))) == (expected, expected is Status.ANSWERED)


async def test_one_counted_message_opens_one_patient(clinics, monkeypatch):
    north, south, _ = clinics
    ida = HER._replace(name="Muster^Ida")
    await receive(south, image("1.5", TWIN, "Muster-9"))
    await south.service.change_settings({"readers.names_per_day": 1})
    both = HER._replace(name="Muster^Anna Ida")
    seek = name_exchange.seek

    def seek_both(secret, pair, _patient, now_s):
        return seek(secret, pair, both, now_s)

    monkeypatch.setattr(name_exchange, "seek", seek_both)
    await exchange_by_hand(north, south)
    await exchange_by_hand(north, south, ida)
    assert (is_granted(south, north), is_granted(south, north, ida)) == (True, False)


async def test_a_non_partner_that_missed_a_short_wait_is_awaited_by_a_longer_one(clinics):
    north, south, _ = clinics
    introduce = north.service.hiding.introductions.introduce
    node = south.context.node
    assert await introduce([HER], [node], within_s=0, max_age_s=60) == {node: Status.BUSY}
    assert not await introduce([HER], [node], within_s=30, max_age_s=60)


@in_simulated_time
async def test_a_late_non_partner_is_awaited_again_after_its_restart(clinics, monkeypatch):
    north, south, _ = clinics
    introduce = north.service.hiding.introductions.introduce
    node = south.context.node
    with monkeypatch.context() as patch:
        patch.setattr(HiddenAnswers, "_exchange", lambda *_: trio.sleep_forever())
        assert await introduce([HER], [node], within_s=10, max_age_s=60) == {node: Status.BUSY}
    north.context.connections.boots[node] += 1
    assert not await introduce([HER._replace(name="Klee^Anna")], [node], within_s=10, max_age_s=60)


async def test_a_query_with_the_most_names_fits(clinics):
    north, _, _ = clinics
    named = tuple(
        NamedPatient(f"{'Müller' * 5}^{'Änne' * 8}", f"{1901 + number % 100}010{2 + number // 100}")
        for number in range(MAX_NAMED_PATIENTS)
    )
    query = replace(parse_query(["StudyInstanceUID=1.2"], Level.STUDY), named=named)
    async with north.service.finder.find(query, None, budget_us=30 * SECOND) as finding:
        assert {one.status for one in (await finding.result()).report.asked} == {Status.ANSWERED}
