"""A user-defined search protocol: `strategy = "own_protocol:Gossip"` in a scenario."""

from dataclasses import dataclass

from meshpacs_sim.strategies.protocol import SearchProtocol


@dataclass(frozen=True)
class Gossip(SearchProtocol):
    """Each node tells a new query to some random neighbours, in several rounds."""

    fanout: int = 2
    rounds: int = 2
    round_s: float = 0.2

    def start(self, node):
        node.state.seen = set()

    def search(self, node, query):
        node.state.seen.add(query)
        self.tell(node, query, 1, self.rounds)

    def tell(self, node, query, hops, rounds):
        for peer in node.random.sample(node.neighbours, min(self.fanout, len(node.neighbours))):
            node.send(peer, "rumour", hops, query=query)
        if rounds > 1:
            node.after(self.round_s, self.tell, query, hops, rounds - 1)

    def receive(self, node, message):
        query = message.query
        hops = message.data
        if message.kind == "hit":
            node.found(query, message.sender, hops)
        elif query not in node.state.seen and node.number != query.origin:
            node.state.seen.add(query)
            if node.holds(query.content):
                node.send(query.origin, "hit", hops, query=query, size=1086)
            else:
                self.tell(node, query, hops + 1, self.rounds)
