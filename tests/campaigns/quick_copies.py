"""Runs `meshpacs` with shorter waits for copies, so that kills hit them more often.

A program of its own: `copy_kills.py` starts it instead of `python -m meshpacs.cli`.
"""

from functools import partial

from meshpacs.cli.main import main
from meshpacs.common.backoff import Backoff
from meshpacs.mesh.replication import accepted_offers, own_offers
from meshpacs.node.replication import replicator as copy_service
from meshpacs.node.replication.intervals import Intervals

if __name__ == "__main__":
    copy_service.Intervals = partial(Intervals, look_s=0.2, quiet_s=0.5)
    accepted_offers.RETRY_S = Backoff(1, accepted_offers.RETRY_S.longest)
    own_offers.UNREACHED_S = 5
    main()
