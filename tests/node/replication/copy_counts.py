"""Settings with which whole nodes make copies, and counts of those copies."""

from meshpacs.node.replication.intervals import Intervals

FAST = Intervals(look_s=0.1, quiet_s=0.1, growing_s=1.0, offer_s=0.5)
COPYING = {"copies_least": 2, "copies_space_gib": 1, "copy_intervals": FAST}


def instances(nodes, uid):
    """How many instances of a study each node has."""
    return [len(node.context.archive.study_entries(uid)) for node in nodes]


def kept(node):
    """By study, how many copies count, as the deciding node has it."""
    con = node.service.copies.store._con
    return dict(con.execute("SELECT study_uid, good FROM studies"))
