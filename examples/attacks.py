from dataclasses import dataclass

import dmtl


@dataclass(frozen=True)
class Amplify(dmtl.Attack):
    """Send a multiple of the honest message."""

    factor: float = -3.0

    def __call__(self, outbox, inbox, memory, task, view):
        return self.factor * outbox, memory


@dataclass(frozen=True)
class Reverse(dmtl.SummaryAttack):
    """Claim rows in which the effects are reversed."""

    size: float = 2.0

    def forge(self, summary, population, rng):
        return summary.shift(-self.size * population)
