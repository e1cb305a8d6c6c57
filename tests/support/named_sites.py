"""Six named sites, and graph files that list them in another order than their rows do."""

import networkx as nx
import numpy as np
import pandas as pd

SITES = ["Birr", "Clones", "Dublin", "Malin", "Shannon", "Valentia"]
NODES = ["Malin", "Birr", "Valentia", "Clones", "Dublin", "Shannon"]


def write_sites(folder):
    """Write rows.csv, a file for each site in sites/ and for each rank, and the graphs all.edges and ring.edges."""
    rng = np.random.default_rng(0)
    rows = [(site, x, slope * x + rng.normal()) for slope, site in enumerate(SITES) for x in rng.normal(size=30)]
    table = pd.DataFrame(rows, columns=["task", "x", "y"])
    table.to_csv(folder / "rows.csv", index=False)
    (folder / "sites").mkdir()
    for rank, (site, own_rows) in enumerate(table.groupby("task")):
        own_rows[["x", "y"]].to_csv(folder / "sites" / f"{site}.csv", index=False)
        own_rows.to_csv(folder / f"rank-{rank}.csv", index=False)
    nx.write_edgelist(nx.complete_graph(NODES), folder / "all.edges", data=False)
    links = nx.utils.pairwise(NODES, cyclic=True)
    (folder / "ring.edges").write_text("".join(f"{source} {target}\n" for source, target in links))
