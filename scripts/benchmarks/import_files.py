"""An import of files into a node, compared with a program that only hashes and writes them.

An import ends when all instances are durable and indexed. Small images with large headers have a
lower ratio, because the bare archive does not parse them.
"""

from benchmarks.bare_archive import BARE, THREADS, store_bare
from benchmarks.comparison import NODE, Comparison
from benchmarks.measurement import BenchmarkContext, Figure, Unmeasurable, at_least, settle_system
from testbed.nodes import single_node

COUNT = 400


def bench(context: BenchmarkContext) -> list[Figure]:
    """Each round has a new study. The goal is for CT; parsing takes most of the time for MR."""
    figures: list[Figure] = []
    with context.temporary_folder("import") as folder, single_node(folder) as node:
        node.up()
        for series in context.series:
            context.say(series.name)
            count = series.count(context.size(COUNT, 20))
            how = f"per instance; {series.describe(count)} from memory, until durable and indexed"
            goal = at_least(0.7) if series.modality == "CT" else None
            comparison = Comparison(series.name, count, how, {BARE: goal})
            for _ in range(context.rounds + 1):
                with context.new_study(series, count) as (_, images):
                    files = sorted(images.iterdir())
                    settle_system(count)
                    with comparison.measure(BARE):
                        store_bare(files, folder, threads=THREADS, by_socket=False)
                    settle_system(count)
                    with comparison.measure(NODE, node.pid):
                        stored = node.import_files(images)["stored"]
                if stored != count:
                    raise Unmeasurable(f"The node stored {stored} of {count} instances.")
            figures += comparison.figures()
    return figures
