"""Floods queries through an overlay of members, and collects the answers; no I/O.

There is no central index. Each node links to a few others, and a query is *flooded*: a node that
gets it for the first time searches its archive and forwards it over its other links. A duplicate
is recognized by the query's id and dropped. A TTL limits the hops; by default a query has none and
goes to all members. Answers return along the query's path, sealed so that only its origin can read
them. The origin knows all members, so it asks the missing ones directly, and reports on each.

All code here only decides. It gets an event and the time, and returns *effects* for a driver to
carry out: `mesh/engine_driver.py` in a node, or the simulator. `Engine` is the entry point, and
"PROTOCOL 4.3" cites a section of the specification, which begins at docs/protocol.md.

The overlay's degree and its shuffle follow HyParView. Pruning links that bring only duplicates
follows Plumtree (Leitão et al. 2007). The failure detector allows for its own node's delays as
Lifeguard does (Dadgar et al. 2018). Lv et al. (2002) compare floods with other blind searches.

Terms:

- *member*: a node in the roster. A *neighbour* is a member with an overlay (*control*) link.
- *origin*: the node that began a query. A *holder* is a member that has matching studies.
- `Ask`: the message that carries a query over one link. Its *token* identifies it there. `Got`
  acknowledges it at once, and `Closed` follows its last answer.
- *wave*: the forwarding of one accepted Ask. It *closes* when all its branches have.
- *receipt*: an answer without its rows. *Recall*: the origin's direct request for an answer.
- *second flood*: a repetition over all links (`again`), if a pruned flood was not enough.

Read in this order:

1. `effects.py`: everything that the protocol can ask of its driver.
2. `deduplication.py`: how a query that arrives again is recognized.
3. `flood.py`: how an Ask is forwarded, and how the origin learns that the flood has ended.
4. `received_queries.py`: what a node does with another member's query.
5. `own_queries.py`: a query at its origin, from signing it to the final report.

Then `engine.py` shows how events reach these parts, `pruning.py` how floods become trees, and
`overlay.py` how neighbours are chosen.
"""
