"""One rank of decentralised gradient descent without dmtl, for growth.py: growth_rivals.py PROGRAM FOLDER ROUNDS."""

import sys
from pathlib import Path

import numpy as np

DISROPT = Path(__file__).resolve().parents[2] / "build/disropt"
STEP_SIZE = 0.05


def train_with_mpi4py(hessian, offset, neighbours, weights, rounds):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    models = np.zeros((1 + len(neighbours), len(offset)))
    weights = weights[[world.rank, *neighbours]]
    for _ in range(rounds):
        requests = [world.Irecv(row, rank) for row, rank in zip(models[1:], neighbours, strict=True)]
        MPI.Request.Waitall(requests + [world.Isend(models[0], rank) for rank in neighbours])
        average = weights @ models
        models[0] = average - STEP_SIZE * (hessian @ average - offset)
    return models[0]


def train_with_disropt(hessian, offset, neighbours, weights, rounds):
    sys.path.append(str(DISROPT))
    from disropt.agents import Agent
    from disropt.algorithms import SubgradientMethod
    from disropt.functions import AbstractFunction
    from disropt.problems import Problem

    class Loss(AbstractFunction):
        """The explicit gradient spares DISROPT its automatic differentiation."""

        def __init__(self):
            self.input_shape = (len(offset), 1)
            self.output_shape = (1, 1)

        def subgradient(self, model):
            return hessian @ model - offset[:, None]

    agent = Agent(neighbours, list(neighbours), in_weights=weights.tolist(), auto_local=False)
    agent.set_problem(Problem(Loss(), force_general_problem=True))
    method = SubgradientMethod(agent, np.zeros((len(offset), 1)))
    method.run(iterations=rounds, stepsize=STEP_SIZE)
    return method.get_result().ravel()


PROGRAMS = {"mpi4py": train_with_mpi4py, "DISROPT": train_with_disropt}


def main(program: str, folder: str, rounds: str) -> None:
    from mpi4py import MPI  # The import starts MPI, which growth.py must not do.

    rank = MPI.COMM_WORLD.rank
    with np.load(Path(folder, f"input-{rank}.npz")) as prepared:
        features = prepared["features"]
        hessian = features.T @ features / len(features)
        offset = features.T @ prepared["targets"] / len(features)
        model = PROGRAMS[program](hessian, offset, prepared["neighbours"].tolist(), prepared["weights"], int(rounds))
    np.save(Path(folder, f"{program}-{rank}.npy"), model)


if __name__ == "__main__":
    main(*sys.argv[1:])
