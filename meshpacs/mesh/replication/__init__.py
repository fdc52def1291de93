"""Copies of studies at other members: how many, where, and when one may be removed.

Every study is kept at `copies.least` clinics, and popular ones at more, so that it stays available
when a node is off. Each study has one coordinator, so members need no consensus. It offers the
study to a member whose usual online hours complement the holders'. That member fetches it and
grants a lease, which it renews daily. The invariant: replication removes no copy unless `least`
others stay for another day. Where space is short, extra copies give way to needed ones.

The code here decides, and keeps its tables in an SQLite connection that it is given. It has no
clock and no links: `node/replication/` runs it in a node, and the simulator runs the same code.
Section 10 of docs/protocol-replication.md specifies the messages.

The number of copies grows with the square root of the demand (Cohen and Shenker 2002). A node
places its copies at few partners, so that two lost disks rarely hold both copies of a study
(copysets: Cidon et al. 2013). Holders agree on a new coordinator by rendezvous hashing (Thaler and
Ravishankar 1998).

Terms:

- *owner*: the clinic that received a study. A *holder* is any member that has a copy.
- *coordinator*: the member that decides where a study's copies go; the owner, unless it is gone.
- *lease*: a holder's commitment to keep its copy for 48 hours. A *cached* copy has none.
- *gone*: absent for so many of its usual hours that its copies are replaced.
- *demand*: the number of clinics that have used a study, weighted by how recently.
- *extra copy*: one beyond `least`. Its lease is *surplus* once the coordinator wants it to end.
- *move*: one more copy at a better place, after which the former one is an extra copy.

The column `decider` and the messages named `Promises` mean coordinator and leases. They keep these
names because stored files and metrics have them.

Read in this order:

1. `lease_table.py`: the rules for which copies count, and for removing one.
2. `policy.py`: how many copies a study gets, and which members hold them.
3. `own_offers.py` and `accepted_offers.py`: how a missing copy is offered, accepted and leased.
4. `exchange.py`: the conversations in which leases are renewed and copies released.
5. `demand_table.py`: how uses raise the number of copies, and whose leases end again.
6. `always_on.py` and `move_table.py`: how the youngest studies get the always-on space.
7. `holder_sets.py` and `coverage.py`: how a search learns what an absent member hides.
8. `lease_totals.py` and `shared_studies.py`: how that is stated and checked at a constant cost.
"""
