"""From a sweep to a table and a figure: how the degree of the overlay changes hit rates."""

from pathlib import Path

import numpy as np

from meshpacs_sim.lab import sweep
from meshpacs_sim.reports.overview import overview, summary_table
from meshpacs_sim.reports.result_plots import plot

grid = {"search.ttl": range(1, 3), "mesh.topology.neighbours": np.array([3, 6])}
done = sweep("rare-studies", grid, out="degrees", seeds=2, jobs=1)
print(overview(done))
print(summary_table(done).column_names)  # all measures, as a pyarrow table
print(*plot(done.folder, Path("figures"), "pdf", only=["hit-rates"]))
