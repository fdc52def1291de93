"""What other members ask about copies."""

import pytest

from meshpacs.common.errors import PeerFault
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import OfferCopies, Promises, ReleaseCopies
from tests.mesh.replication.mesh_of_tables import SOUTH, study

HUGE = replace(study(), bytes=(1 << 63) - 1)


async def test_studies_of_impossible_size_are_a_fault_of_the_member(copying_nodes, autojump_clock):
    (anna,) = await copying_nodes(1)
    some = ((HUGE, ()),)
    for message in (OfferCopies(some), Promises(0, some), ReleaseCopies((HUGE,))):
        with pytest.raises(PeerFault):
            await anna.parts.server._answer(SOUTH, message)
