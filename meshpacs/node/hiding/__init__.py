"""Searches that tell another practice a patient's name only if it has her (PROTOCOL 5.15).

`name_exchange.py` is the cryptography, and `hidden_queries.py` takes the patient out of a query.
Neither does I/O. `introductions.py` and `hiding.py` are the asking side, for a clinic that has
non-partners. `answering.py` is the other side, which every node runs.
"""
