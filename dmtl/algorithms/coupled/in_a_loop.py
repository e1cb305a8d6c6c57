"""Multi-task methods in a loop of the user's own, whose training stands for their gradient step.

Theory of operation
-------------------
Between two exchanges the loop takes the model from x to psi, by any optimiser. A method is told that its task has the
gradient (x - psi) / mu, and takes one step of size mu with it: its own ``step``, as in ``dmtl run``. So without a
coupling it ends at psi, and with one it adds its pull.

Where mu is known, because it is given as ``step_size`` or a strength is given for plain gradient descent, the strength
weighs the penalty beside the loss as in a run. With one step between two exchanges the limit is then the same.
Elsewhere mu is 1. A strength is then the share of a distance that one exchange takes away, whatever the scales of loss
and updates are; the bounded force of 'network-lasso' is measured in lengths of the rank's own updates.

The loop trains one model. Methods that have a shared one beside it move that by the same gradient.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.bayes.empirical_bayes import EmpiricalBayes
from dmtl.algorithms.coupled.bounded_pull import BoundedPull
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.local_steps.apfl import APFL
from dmtl.algorithms.local_steps.ditto import Ditto
from dmtl.algorithms.local_steps.fedala import FedALA
from dmtl.algorithms.local_steps.pfedme import PFedMe
from dmtl.algorithms.online.resilient_mtl import ResilientMTL
from dmtl.algorithms.regularised.mean_regularised import MeanRegularised
from dmtl.core.schedules import rate
from dmtl.core.types import Algorithm, Vec

__all__ = ["FORMS", "STEPS", "Coupling", "Form", "Pace", "has_form"]

STEPS = 10
"""of an optimiser between two exchanges, by default"""
SHARE, MOST = 0.2, 0.5
"""of a distance that is taken away in so many steps by default, and the most in one exchange: messages are old"""


class Pace(NamedTuple):
    """What is known of the training between two exchanges."""

    round: int
    steps: int
    """of the optimiser; 0: unknown"""
    step_size: float
    """sum of the step sizes of plain gradient descent; 0: unknown"""
    length: float
    """of the rank's recent updates"""
    degree: int
    """most neighbours of any rank"""
    coupling: float
    """largest edge weight of this rank"""

    @property
    def share(self) -> float:
        """The default share of a distance that one exchange takes away."""
        return float(1 - (1 - SHARE) ** ((self.steps or STEPS) / STEPS))


class Round(NamedTuple):
    """What the settings of a method in one round follow from."""

    pace: Pace
    mu: float
    known: bool
    """whether mu is a step size, and not 1 for a round"""
    given: tuple[str, ...]


def _pulled(method: Any, now: Round) -> dict[str, Any]:
    """Return a strength, and a step that is short enough for it."""
    strength = method.strength if "strength" in now.given or now.known else min(now.pace.share, MOST)
    return {"strength": strength, "step_size": now.mu / max(1.0, now.mu * strength * now.pace.coupling / MOST)}


def _near(method: Any, now: Round) -> dict[str, Any]:
    """Return the settings of a method that shortens its steps by itself."""
    share = min(now.pace.share, MOST)
    strength = method.strength if "strength" in now.given or now.known else share / (1 - share)
    return {"strength": strength, "step_size": now.mu, "steps": 1}


def _fused(method: Any, now: Round) -> dict[str, Any]:
    """Return the radius of the duals, and a dual step with which they are stable."""
    pace = now.pace
    strength = method.strength if "strength" in now.given or now.known else 0.5
    sigma = method.sigma if "sigma" in now.given else min(pace.share, 0.2) / (now.mu * pace.degree)
    return {"strength": strength * (1 if now.known else pace.length / pace.degree), "sigma": sigma, "step_size": now.mu}


def _automatic(method: Any, now: Round) -> dict[str, Any]:
    given = "strength" in now.given
    return {"adapts": not given}


class Form(NamedTuple):
    """How a method runs in a loop."""

    kind: type[Algorithm[Any]]
    """whose step is taken"""
    in_round: Callable[[Any, Round], dict[str, Any]]
    """returns its settings for one round"""
    settings: tuple[str, ...] = ("strength", "step_size")
    """those that the user may give"""
    defaults: Mapping[str, Any] = MappingProxyType({})
    sends_trained: bool = False
    """whether psi is its message, and its own step only combines"""
    model: str = "x"
    """the field of its state from which the loop trains on"""
    weighs: bool = True
    """whether it uses mixing weights, and so those of the sites"""


FORMS: Mapping[type, Form] = MappingProxyType(
    {
        EmpiricalBayes: Form(BoundedPull, _automatic, ("strength",), sends_trained=True),
        Laplacian: Form(Laplacian, _pulled, defaults={"solver": "gradient"}),
        NetworkLasso: Form(NetworkLasso, _fused, ("strength", "sigma", "step_size"), weighs=False),
        # The shared model of 'ditto' moves by the mean of the personal gradients, and so is the mean of the models.
        MeanRegularised: Form(Ditto, _near, defaults={"strength": 1.0}),
        Ditto: Form(Ditto, _near),
        APFL: Form(APFL, _near, ("strength", "share", "step_size")),
        PFedMe: Form(PFedMe, _pulled, ("strength", "share", "step_size"), {"share": 1.0, "steps": 1}),
        FedALA: Form(FedALA, _near, model="psi"),
        ResilientMTL: Form(
            *(ResilientMTL, lambda *_: {}, ("rule", "gamma", "warm_up", "start", "worst", "guard", "f")),
            defaults={"gamma": 0.5, "warm_up": 0, "guard": 0.0, "step_size": 1.0},
            sends_trained=True,
            weighs=False,
        ),
    }
)
"""class of a registered method -> its form"""


def has_form(kind: type) -> bool:
    """Return whether the methods of a class keep a model for each rank in a user's own loop."""
    return kind in FORMS


@dataclass(frozen=True)
class Coupling:
    """A multi-task method with its settings for a loop."""

    name: str
    algorithm: Algorithm[Any]
    given: tuple[str, ...]
    """the settings that are the user's"""
    form: Form = field(repr=False)

    @property
    def judges(self) -> bool:
        """Whether it has little use for its neighbours unless it can compute losses."""
        return isinstance(self.algorithm, ResilientMTL) and self.algorithm.rule == "loss"

    def in_round(self, pace: Pace) -> tuple[Algorithm[Any], float]:
        """Return the method with the settings of one round, and mu."""
        method: Any = self.algorithm
        mu = pace.step_size * ("strength" in self.given)
        mu = rate(method.step_size, pace.round) if "step_size" in self.given else mu
        return replace(method, **self.form.in_round(method, Round(pace, mu or 1.0, mu > 0, self.given))), mu or 1.0

    def gradient(self, moved: Vec, mu: float) -> Vec:
        """Return the gradient (d,) that the method is told of, where training has subtracted ``moved`` (d,)."""
        return np.zeros_like(moved) if isinstance(self.algorithm, ResilientMTL) else moved / moved.dtype.type(mu)

    def before(self, state: Any, trained: Vec) -> Any:
        """Return the method's state before an exchange."""
        return state._replace(psi=trained) if self.form.sends_trained else state

    def model(self, state: Any) -> Vec:
        """Return the model (d,) from which the loop trains on."""
        found: Vec = getattr(state, self.form.model)
        return found
