"""How a decision about a patient reaches every store that can name the patient.

A store does not listen for erasures, corrections or restores: it would miss those that happen while
the node is off, or that a restore undoes. Instead it has a `reconcile`, which asks a `Resolver`
what has become of each row. `NodeDecisions` calls it at the start and after every decision.

Read `resolver.py`, then `node_decisions.py`. Caches follow `core/revision.py` instead.
"""
