"""The overlay is judged only by what members have said."""

from meshpacs.cli.commands.peers import overlay_lines
from meshpacs.cli.output import print_lines
from meshpacs.common.structs import replace
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.health.overlay import overlay_of
from meshpacs.operation.health.views import PeerState
from tests.node.sample_views import PEER


def overlay(**named):
    """The view of A, in a mesh with B, C and D."""
    peers = [replace(PEER, node=name.encode(), name=name, state=PeerState.IDLE) for name in "BCD"]
    lists = {name.encode(): [each.encode() for each in some] for name, some in named.items()}
    return overlay_of(b"A", "A", peers, lists)


def test_a_link_that_one_side_sees_joins_no_components(capsys):
    print_lines(*overlay_lines(to_json(overlay(A="B", B="ABCX", C="D", D="C"))))
    out = capsys.readouterr().out
    assert "4 members with 2 links, in 2 connected components." in out
    assert "Component 2: C, D\nThe mesh is split." in out
    assert "Only B sees its link with C." in out


def test_members_without_a_list_may_join_what_looks_split():
    view = overlay(A="B", D="C")
    assert (view.unlisted, view.one_sided, view.split) == ((b"B", b"C"), (), False)
    assert overlay(A="B", D="").split
