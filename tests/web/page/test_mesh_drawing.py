"""The drawings of the mesh show what the members report, and no card touches another."""

import random
from itertools import combinations, pairwise

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import Trace
from meshpacs.node.replication.views import CopiesView, CopyMemberView
from meshpacs.node.study_state.views import CopyState, CopyView
from meshpacs.operation.health.query_path import TracedQuery
from meshpacs.operation.health.views import OverlayView
from meshpacs.query.query import MemberAnswer, Status
from meshpacs.web.page.mesh.clinics import Clinic
from meshpacs.web.page.mesh.copies_drawing import draw_copies, draw_holders
from meshpacs.web.page.mesh.links_drawing import Ring, draw_links, link_kinds
from meshpacs.web.page.mesh.query_drawing import draw_query, flood_of
from meshpacs.web.page.texts import texts_in

TEXTS = texts_in("en")


def clinic(name, state="on", **more):
    return Clinic(name.encode(), name, state, "", (), **more)


def nodes(names):
    return tuple(name.encode() for name in names)


def overlay(links, one_sided=()):
    return OverlayView((), (), (*map(nodes, links),), (*map(nodes, one_sided),), (), (), False)


def flood(members, parents, duplicates, ttl=16):
    """A query that has reached the keys of `parents`."""
    answers = tuple(
        MemberAnswer(member.node, Status.ANSWERED, hops=2)
        if member.name in parents
        else MemberAnswer(member.node, Status.OUTSIDE)
        for member in members[1:]
    )
    traces = {}
    for member in members:
        senders = duplicates.get(member.name, ())
        accepted = nodes(parents.get(member.name, ()))
        traces[member.node] = Trace(accepted, (), senders and nodes(senders))
    return flood_of(TEXTS, members, TracedQuery(0, True, answers, traces), ttl)


def copies(shares, owed=0):
    """`shares` has, by name, our studies there and their studies here."""
    members = tuple(
        CopyMemberView(name.encode(), name, True, False, 0, 0, 0, 0, *counts)
        for name, counts in shares.items()
    )
    return CopiesView(True, 2, 3, 9, owed, owed, 0, None, 0, 0, 0, 0, members)


def test_a_link_shows_its_way_as_far_as_this_node_knows_it():
    members = [
        clinic("A"),
        clinic("B", relays=("gone", "R"), connection="relayed"),
        clinic("C", relays=("R",), connection="punched"),
        clinic("D", connection="direct"),
        clinic("R", is_relay=True),
    ]
    view = overlay(["AB", "AC", "BC", "BD"], one_sided=["CD"])
    assert {b"".join(sorted(link)): kind for link, kind in link_kinds(members, view).items()} == {
        b"AB": "relayed", b"AC": "punched", b"BC": "routed", b"BD": "direct", b"CD": "one_sided",
        b"BR": "to_relay", b"CR": "to_relay",
    }  # fmt: skip
    drawing = draw_links(TEXTS, members, view, Ring()).laptop
    assert sorted(card.label.name for card in drawing.cards) == [*"ABCDR"]
    relay = drawing.cards[-1]
    assert (relay.x + relay.width / 2, relay.y) == (drawing.width / 2, drawing.height / 2)


def test_neighbours_lie_side_by_side_and_stay_when_a_link_changes():
    links = frozenset(map(frozenset, pairwise("ADBECFA")))
    ring = Ring()
    order = ring.arrange(tuple("ABCDEF"), links)
    assert set(map(frozenset, pairwise(order))) < links
    assert ring.arrange(tuple("ABCDEF"), links ^ {frozenset("AD"), frozenset("AB")}) == order
    assert "G" in ring.arrange(tuple("ABCDEFG"), links)


@pytest.mark.parametrize(("ttl", "reason"), [(1, "beyond the TTL"), (2, "no answer")])
def test_a_clinic_is_beyond_the_ttl_only_if_it_is_online_and_the_ttl_was_used_up(ttl, reason):
    members = [*map(clinic, "ABC"), clinic("D", "off", verdict="silent")]
    missed = flood(members, {"B": "A"}, {}, ttl).missed
    assert [label.detail for label in missed] == [reason, "off: silent"]


def test_a_clinic_lies_on_its_shortest_path_and_an_unknown_trace_is_not_guessed():
    joined = flood([*map(clinic, "ABCD")], {"B": "A", "C": "BA", "D": ""}, {"B": "C", "D": None})
    assert [(step.hops, step.parent, step.label.warning) for step in joined.arrivals[1:]] == [
        (1, b"A", "dropped 1 duplicate"), (1, b"A", ""), (2, None, "duplicates unknown"),
    ]  # fmt: skip


@pytest.mark.parametrize(("senders", "arrows"), [("B", 10), ("BC", 0)])
def test_more_than_ten_duplicates_are_only_counted(senders, arrows):
    duplicates = {"B": "CDE", "C": "BDE", "D": "BCE", "E": senders}
    joined = flood([*map(clinic, "ABCDE")], dict.fromkeys("BCDE", "A"), duplicates)
    drawing = draw_query(TEXTS, joined).laptop
    assert [line.kind for line in drawing.lines].count("duplicate") == arrows
    assert drawing.cards[1].label.warning == "dropped 3 duplicates"


def test_copies_lead_from_their_owners_to_their_holders_and_missing_ones_are_counted():
    view = copies({"B": (0, 4), "C": (7, 0), "D": (0, 0)}, owed=2)
    cards = draw_copies(TEXTS, [*map(clinic, "ABCD")], view).laptop.cards
    assert [(card.label.name, card.label.brief) for card in cards] == [
        ("B", "4"), ("A", ""), ("C", "7"), ("2 studies lack a copy", ""),
    ]  # fmt: skip


def test_only_a_complete_copy_at_a_clinic_that_answers_is_green():
    kept = CopyView(b"A", "A", CopyState.KEPT)
    holders = [kept, replace(kept, state=CopyState.OUTDATED), replace(kept, name="B")]
    cards = draw_holders(TEXTS, holders, unheard=["B"]).laptop.cards
    assert [card.label.state for card in cards[1:]] == ["on", "slow", "off"]


@pytest.mark.parametrize("count", [2, 7, 8, 9, 30, 41])
def test_no_cards_touch_and_no_arrows_that_deliver_a_query_cross(count):
    chance = random.Random(count)
    names = [f"Clinic {number}" for number in range(count)]
    parents = {names[place]: [chance.choice(names[:place])] for place in range(1, count)}
    members = [*map(clinic, names)]
    links = overlay((child, *parents[child]) for child in parents)
    query = draw_query(TEXTS, flood(members, parents, {}))
    shares = copies(dict.fromkeys(parents, (1, 1)))
    figures = query, draw_links(TEXTS, members, links, Ring()), draw_copies(TEXTS, members, shares)
    for figure in figures:
        assert (bool(figure.laptop), bool(figure.phone)) == (count <= 40, count <= 8)
        for drawing in filter(None, (figure.laptop, figure.phone)):
            for left, right in combinations(sorted(drawing.cards, key=lambda card: card.x), 2):
                assert left.right().x < right.x or abs(left.y - right.y) > drawing.row_height - 1
    arrows = [line.points for line in query.laptop.lines] if query.laptop else []
    for one, other in combinations(arrows, 2):
        if one[0].x == other[0].x:
            assert (one[0].y - other[0].y) * (one[-1].y - other[-1].y) >= 0
