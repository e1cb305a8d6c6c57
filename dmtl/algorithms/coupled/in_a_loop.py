"""Multi-task methods in a user's own training loop, where the user's training replaces their gradient step.

Theory of operation
-------------------
Between two exchanges the loop takes the model from x to psi, by any optimiser. The method is given the pseudo-gradient
(x - psi) / mu, and takes one step of size mu with it: its own ``step``, as in ``dmtl run``. Without coupling it would
end at psi; with coupling it adds its pull towards the neighbours.

mu is known if it is given as ``step_size``, or if a strength is given and the optimiser is plain gradient descent. The
strength then weighs the penalty against the loss as in a run, and with one step between two exchanges the limit is the
same. Otherwise mu is 1. A strength is then the fraction of a distance that one exchange removes, whatever the scales of
loss and updates are; the bounded force of 'network-lasso' is measured in lengths of the rank's own updates.

The loop trains one model. Methods that also keep a shared model move that one by the same pseudo-gradient.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms._empirical_bayes.method import EmpiricalBayes
from dmtl.algorithms._median_pull.method import MedianPull
from dmtl.algorithms._mixed_model.method import Auto
from dmtl.algorithms.coupled._bounded_pull import BoundedPull
from dmtl.algorithms.coupled.laplacian import Laplacian, learns_strength
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.local_steps.apfl import APFL
from dmtl.algorithms.local_steps.ditto import Ditto
from dmtl.algorithms.local_steps.fedala import FedALA
from dmtl.algorithms.local_steps.pfedme import PFedMe
from dmtl.algorithms.online.resilient_mtl import ResilientMTL
from dmtl.algorithms.regularised.mean_regularised import MeanRegularised
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import rate
from dmtl.core.types import Algorithm, Vec

__all__ = ["FORMS", "STEPS", "Coupling", "Form", "Pace", "form_of", "has_form"]

STEPS = 10
"""default number of optimiser steps between two exchanges"""
SHARE = 0.5
"""default and largest fraction of a distance that one exchange removes; messages are one round old"""
_SIGMA = 0.2
"""dual step of 'network-lasso', times the degree and mu"""


class Pace(NamedTuple):
    """What is known of the training between two exchanges."""

    round: int
    step_size: float
    """sum of the step sizes of plain gradient descent; 0: unknown"""
    length: float
    """norm of the rank's recent updates"""
    degree: int
    """most neighbours of any rank"""
    coupling: float
    """largest edge weight of this rank"""


class Round(NamedTuple):
    """What the settings of a method in one round follow from."""

    pace: Pace
    mu: float
    known: bool
    """whether mu is a step size, and not 1 for a round"""
    given: tuple[str, ...]


def _strength(method: Any, now: Round, default: float) -> float:
    """Return the strength that is given, or that of a run where mu is known; else the ``default``."""
    return float(method.strength) if "strength" in now.given or now.known else default


def _pull_settings(method: Any, now: Round) -> dict[str, Any]:
    """Return a strength, and a step that is short enough for it."""
    strength = _strength(method, now, SHARE / now.pace.coupling)
    return {"strength": strength, "step_size": now.mu / max(1.0, now.mu * strength * now.pace.coupling / SHARE)}


def _proximal_settings(method: Any, now: Round, default: float = SHARE / (1 - SHARE)) -> dict[str, Any]:
    """Return the settings of a method that shortens its steps by itself."""
    return {"strength": _strength(method, now, default), "step_size": now.mu, "steps": 1}


def _mixture_settings(method: Any, now: Round) -> dict[str, Any]:
    """Return the settings of a method whose model is already mixed with the shared one, and needs little pull."""
    return _proximal_settings(method, now, 0.25)


def _lasso_settings(method: Any, now: Round) -> dict[str, Any]:
    """Return the radius of the duals, and a dual step with which they are stable."""
    unit = 1.0 if now.known else now.pace.length / now.pace.degree
    sigma = method.sigma if "sigma" in now.given else _SIGMA / (now.mu * now.pace.degree)
    return {"strength": _strength(method, now, 1.0) * unit, "sigma": sigma, "step_size": now.mu}


def _bounded_pull_settings(method: Any, now: Round) -> dict[str, Any]:
    """Return the settings of 'bounded-pull': the loop does the training, and a given strength is kept fixed."""
    return {"adapts": "strength" not in now.given, "steps": 0}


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


_BOUNDED_PULL = Form(BoundedPull, _bounded_pull_settings, ("strength",), sends_trained=True)
_MEDIAN_PULL = Form(
    MedianPull, lambda *_: {}, ("strength", "checks", "trust_majority", "lasting"), {"steps": 0}, sends_trained=True
)

FORMS: Mapping[type, Form] = MappingProxyType(
    {
        Auto: _MEDIAN_PULL._replace(defaults={"steps": 0, "checks": True, "trust_majority": True}),
        MedianPull: _MEDIAN_PULL,
        BoundedPull: _BOUNDED_PULL,
        EmpiricalBayes: _BOUNDED_PULL,  # which needs Hessians, and a training loop has none
        Laplacian: Form(Laplacian, _pull_settings, defaults={"solver": "gradient"}),
        NetworkLasso: Form(NetworkLasso, _lasso_settings, ("strength", "sigma", "step_size"), weighs=False),
        # The shared model of 'ditto' moves by the mean of the personal gradients, and so is the mean of the models.
        MeanRegularised: Form(Ditto, _proximal_settings, defaults={"strength": 1.0}),
        Ditto: Form(Ditto, _proximal_settings),
        APFL: Form(APFL, _mixture_settings, ("strength", "share", "step_size")),
        PFedMe: Form(PFedMe, _pull_settings, ("strength", "share", "step_size"), {"share": 1.0, "steps": 1}),
        FedALA: Form(FedALA, _mixture_settings, model="psi"),
        ResilientMTL: Form(
            *(ResilientMTL, lambda *_: {}, ("rule", "gamma", "warm_up", "start", "worst", "guard", "f")),
            defaults={"gamma": 0.5, "warm_up": 0, "guard": 0.0, "step_size": 1.0},
            sends_trained=True,
            weighs=False,
        ),
    }
)
"""class of a registered method -> its form"""


def form_of(kind: type) -> Form | None:
    """Return how the methods of a class run in a training loop, or None if they keep no model for each rank there.

    Subclasses of ``EmpiricalBayes`` without a form of their own run as it does. Any other subclass may have changed the
    step, and so has no form.
    """
    return FORMS.get(kind, _BOUNDED_PULL if issubclass(kind, EmpiricalBayes) else None)


def has_form(kind: type) -> bool:
    """Return whether the methods of a class keep a model for each rank in a user's own loop."""
    return form_of(kind) is not None


@dataclass(frozen=True)
class Coupling:
    """A multi-task method with its settings for a loop."""

    name: str
    algorithm: Algorithm[Any]
    given: tuple[str, ...]
    """the settings that are the user's"""
    form: Form = field(repr=False)

    def __post_init__(self) -> None:
        if learns_strength(self.algorithm):
            raise ConfigError(
                "'laplacian' has strength=auto, which needs the rows of a linear task, and your own loop shows dmtl "
                "only its parameters. Give a number, or use the method 'auto'."
            )

    @property
    def judges(self) -> bool:
        """Whether it has little use for its neighbours unless it can compute losses."""
        return isinstance(self.algorithm, ResilientMTL) and self.algorithm.rule == "loss"

    def revert_choice(self) -> Coupling:
        """Return 'bounded-pull' with the given settings: 'auto' chose it up to release 0.4.0."""
        given = {setting: getattr(self.algorithm, setting) for setting in self.given}
        return replace(self, algorithm=BoundedPull(**given), form=_BOUNDED_PULL)

    def in_round(self, pace: Pace) -> tuple[Algorithm[Any], float]:
        """Return the method with the settings of one round, and mu."""
        method: Any = self.algorithm
        mu = 0.0
        if "step_size" in self.given:
            mu = rate(method.step_size, pace.round)
        elif "strength" in self.given:
            mu = pace.step_size
        return replace(method, **self.form.in_round(method, Round(pace, mu or 1.0, mu > 0, self.given))), mu or 1.0

    def gradient(self, moved: Vec, mu: float) -> Vec:
        """Return the pseudo-gradient (d,) for the method, where training has subtracted ``moved`` (d,)."""
        return np.zeros_like(moved) if isinstance(self.algorithm, ResilientMTL) else moved / moved.dtype.type(mu)

    def before(self, state: Any, trained: Vec) -> Any:
        """Return the method's state before an exchange."""
        return state._replace(psi=trained) if self.form.sends_trained else state

    def model(self, state: Any) -> Vec:
        """Return the model (d,) from which the loop trains on."""
        model: Vec = getattr(state, self.form.model)
        return model
