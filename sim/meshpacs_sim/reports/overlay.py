"""The plot `overlay`, from the table of that name."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from meshpacs_sim.figures.figure import Plot
from meshpacs_sim.figures.overlay_plot import OverlayView, overlay_plot
from meshpacs_sim.lab.results import FILE_NODE, NAME_SUFFIX, Results
from meshpacs_sim.reports.result_groups import Group


def overlay_plots(groups: Sequence[Group]) -> Iterator[Plot]:
    """The overlay of the first run that has `measure.drawn_query`."""
    for group in groups:
        for run in group.runs:
            if run.results.overlay is not None:
                view = view_of(run.results)
                scenario = run.scenario
                search = scenario.tree["search"]
                ttl = f", TTL {search['ttl']}" if "ttl" in search else ""
                words = [
                    search["strategy"].replace("_", " ") + ttl,
                    group.conditions,
                    f"seed {scenario.seed}",
                ]
                about = ", ".join(filter(None, words))
                note = f"Query {scenario.measure.drawn_query} ({about}): {_counts(view)}"
                if search["strategy"] == "expanding_ring":
                    note += " Only the last ring is shown."
                if view.arrived_us:
                    note += " Times: when the hop to a node arrived, from the start of the query."
                if view.coordinates and len(view.coordinates) < len(view.names):
                    note += " Nodes in italics have no coordinates."
                yield overlay_plot(view, note)
                return


def view_of(results: Results) -> OverlayView:
    """The graph and the query that a run has recorded, with the names of its graph file."""
    rows: dict[str, list[dict[str, Any]]] = defaultdict(list)
    for row in results.overlay.to_pylist():
        rows[row["what"]].append(row)

    def nodes(what: str) -> list[int]:
        return [row["node"] for row in rows[what]]

    def pairs(what: str) -> list[tuple[int, int]]:
        return [(row["node"], row["peer"]) for row in rows[what]]

    names = {
        row["node"]: str(row.get(f"node{NAME_SUFFIX}", row.get(FILE_NODE.name, row["node"])))
        for row in results.loads.to_pylist()
    }
    return OverlayView(
        names=names,
        links=pairs("link"),
        origins=nodes("origin"),
        holders=nodes("holder"),
        offline=nodes("offline"),
        reached=[*nodes("receiver"), *(row["peer"] for row in rows["query"])],
        first_arrivals=pairs("query"),
        duplicates=pairs("duplicate"),
        recalls=pairs("recall"),
        to_holders=_paths(rows["query"], rows["duplicate"], nodes("holder")),
        # Results from before 0.11.0 have neither times nor places.
        arrived_us={row["peer"]: us for row in rows["query"] if (us := row.get("arrived_us"))},
        coordinates={row["node"]: (row["latitude"], row["longitude"]) for row in rows["place"]},
    )


def _paths(
    first: Sequence[Mapping[str, Any]],
    duplicates: Sequence[Mapping[str, Any]],
    holders: Collection[int],
) -> list[tuple[int, int]]:
    """The hops to the holders. They include a duplicate that was forwarded for its larger TTL."""
    senders: dict[tuple[int, int], int] = {}
    for row in (*first, *duplicates):
        senders.setdefault((row["peer"], row["hop"]), row["node"])
    path: dict[tuple[int, int], None] = {}
    for row in first:
        node, hop = row["peer"], row["hop"]
        while row["peer"] in holders and (node, hop) in senders:
            sender = senders[node, hop]
            path[sender, node] = None
            node, hop = sender, hop - 1
    return [*path]


def _counts(view: OverlayView) -> str:
    if not view.origins:
        return "nobody was online to ask."
    holders = set(view.holders) - set(view.origins)
    (origin,) = view.origins
    text = (
        f"from node {view.names[origin]} it reached {len(view.reached)} of {len(view.names) - 1} "
        f"other nodes, and {len(holders & set(view.reached))} of {len(holders)} holders."
    )
    if view.reached and not view.first_arrivals:
        return (
            f"{text} Reached nodes received any message of the search; the kernel keeps paths "
            "only for floods."
        )
    text += f" Duplicate arrivals: {len(view.duplicates)}."
    if view.recalls:
        text += f" Answers were missing, so the origin sent recalls to {len(view.recalls)} more."
    return text
