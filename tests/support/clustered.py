"""The settings of experiments whose tasks form clusters, for the table of errors."""

GOSSIP = {
    "data": "synthetic:clusters=2,rows=100,spread=0.1",
    "ranks": 16,
    "test": 0.85,
    "algorithm": "laplacian:strength=auto",
    "screen": "nna:b=4",
}
ROTATED_DIGITS = {"data": "digits", "ranks": 12, "partition": "iid", "shift": "rotation", "test": 0.7}
CLUSTERED_JOBS = {
    "auto neural rotated-clusters": ROTATED_DIGITS | {"algorithm": "auto", "loss": "mlp:hidden=16", "rounds": 30},
    "gossip clusters nearest": GOSSIP,
    "gossip clusters nearest-personalised": GOSSIP | {"personalise": True},
}
