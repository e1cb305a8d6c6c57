"""Simulated studies with known effects, and the mixed model fitted to their summaries without a network.

A fit of least squares takes milliseconds, so that coverage can be measured on hundreds of draws.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import numpy as np
from scipy.special import expit, stdtrit

from dmtl.algorithms._relay.schedule import count_passes
from dmtl.core._inference import EffectRow
from dmtl.core._summary import Summary
from dmtl.data import Dataset
from dmtl.settings.specs import make_from_spec
from dmtl.stats.mixed.coding import Coding
from dmtl.stats.mixed.effect_table import tabulate_effects
from dmtl.stats.mixed.findings import Findings
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.summary import Design, factorise_all

FAMILIES = {"least-squares": "gaussian", "logistic": "bernoulli", "poisson": "poisson"}


class Study(NamedTuple):
    site: np.ndarray
    x: np.ndarray
    y: np.ndarray
    truth: tuple[float, ...]
    """The intercept, and the effect of each column; NaN where there is no true value."""
    loss: str = "least-squares"


def fit_study(study: Study, **settings) -> Fit:
    """Return the fit that every rank of a network would reach; ``settings`` are fields of ``Design``."""
    means = study.x.mean(axis=0)
    deviations = study.x.std(axis=0)
    coding = Coding(tuple(means), tuple(deviations), tuple(range(len(means))))
    design = Design(FAMILIES[study.loss], len(means) + 1, 1, True, coding=coding)._replace(**settings)
    if study.loss == "poisson":
        design = design._replace(dispersion="tested")
    starts = np.flatnonzero(np.diff(study.site)) + 1
    sites = list(zip(np.split((study.x - means) / deviations, starts), np.split(study.y, starts), strict=True))
    if design.has_noise:
        rows = [(np.column_stack((x, np.ones(len(x)))), y) for x, y in sites]
        return fit_summaries([Summary(x.T @ x, x.T @ y, y @ y, len(y)) for x, y in rows], design)
    classes = 2 * (study.loss == "logistic")
    builder = make_from_spec("task", {"name": study.loss, "l2": "auto"})
    tasks = [builder.build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes)) for x, y in sites]
    owners = make_own_tasks(tasks, design)
    fit = fit_summaries([own.first_summary for own in owners], design)
    for _ in range(count_passes(design) - 1):
        priors = [*map(fit.compute_prior, range(len(owners)))]
        parts = zip(owners, priors, fit_own_tasks(owners, priors, 1.0), strict=True)
        fit = fit_summaries([own.summarise(prior, posterior.model) for own, prior, posterior in parts], design)
    return fit


def fit_summaries(summaries: list[Summary], design: Design) -> Fit:
    return Fit(factorise_all(summaries, design), design)


def list_effects(findings: Findings) -> EffectRow:
    """Return the table of effects by columns."""
    return EffectRow(*tabulate_effects(findings).T)


def find_half_widths(effects: EffectRow) -> np.ndarray:
    """Return half the width of each plain 95 % interval."""
    return effects.error * stdtrit(effects.dof, 0.975)


def draw_plain(rng, sites=20, rows=20, treated=0.5, effect=1.0, level_sd=1.0, slope_sd=0.3, loss="least-squares"):
    """Return a study of a column whose slope differs between sites, and of a treatment of whole sites."""
    site = np.arange(sites).repeat(rows)
    x = rng.normal(size=len(site))
    arm = (np.diff(np.floor(np.arange(sites + 1) * treated + 1e-9)) > 0)[site]
    slope = 1.0 if loss == "least-squares" else 0.4
    intercept = 0.0 if loss == "least-squares" else -1.0
    scores = intercept + rng.normal(0, level_sd, sites)[site] + rng.normal(slope, slope_sd, sites)[site] * x
    y = draw_outcomes(rng, scores + effect * arm, loss)
    return Study(site, np.column_stack((x, arm)), y, (intercept, slope, effect), loss)


def draw_outcomes(rng, scores, loss):
    if loss == "least-squares":
        return scores + rng.normal(size=len(scores))
    return 1.0 * (rng.poisson(np.exp(scores)) if loss == "poisson" else rng.random(len(scores)) < expit(scores))


def draw_costs(rng, sites=40, multiplies=True):
    """Return a randomised trial with log-normal targets, whose scatter grows with their mean if it ``multiplies``."""
    site = np.arange(sites).repeat(10)
    arm = rng.integers(2, size=len(site))
    if multiplies:
        y = (5 + 3 * arm) * rng.lognormal(-0.125, 0.5, sites)[site] * rng.lognormal(-0.32, 0.8, len(site))
    else:
        y = 1 + 3 * arm + rng.normal(size=sites)[site] + 4 * rng.lognormal(-0.5, 1, len(site))
    return Study(site, 1.0 * arm[:, None], y, (5.0, 3.0))


def draw_unequal_noise(rng):
    study = draw_plain(rng)
    return study._replace(y=study.y + rng.lognormal(0, 0.6, 20)[study.site] * rng.normal(size=len(study.y)))


def draw_serial(rng):
    """Return time series whose errors have an autocorrelation of 0.8."""
    lags = np.abs(np.arange(30)[:, None] - np.arange(30))
    errors = rng.normal(size=(20, 30)) @ np.linalg.cholesky(0.8**lags).T
    y = 0.05 * np.arange(30) + rng.normal(size=(20, 1)) + errors
    return Study(np.arange(20).repeat(30), np.tile(np.arange(30.0), 20)[:, None], y.ravel(), (0.0, 0.05))


def draw_patients(rng):
    """Return sites of ten patients with six rows each, and a treatment that is given to patients."""
    study = draw_plain(rng, 10, 60, effect=0.0, slope_sd=0.0)
    arm = rng.integers(2, size=100).repeat(6)
    y = study.y + 0.5 * arm + rng.normal(size=100).repeat(6)
    return Study(study.site, np.column_stack((study.x[:, 0], arm)), y, (0.0, 1.0, 0.5))


def draw_before_and_after(rng):
    site = np.arange(40).repeat(2)
    after = np.tile([0.0, 1.0], 40)
    x = np.column_stack((after, site % 2, after * (site % 2)))
    return Study(site, x, x @ [1, 0, 0.5] + rng.normal(size=40)[site] + rng.normal(0, 0.5, 80), (0.0, 1.0, 0.0, 0.5))


def draw_years(rng):
    site = np.arange(15).repeat(21)
    year = np.tile(np.arange(2000.0, 2021.0), 15)
    y = 0.05 * (year - 2010) ** 2 + rng.normal(size=15)[site] + rng.normal(size=len(site))
    return Study(site, np.column_stack((year, year**2)), y, (0.05 * 2010**2, -201.0, 0.05))


def draw_context(rng, strength=2.0):
    """Return sites whose level follows their mean of a column that has no effect within them."""
    site = np.arange(30).repeat(5)
    means = rng.normal(size=30)[site]
    y = strength * means + rng.normal(0, 0.5, 30)[site] + rng.normal(size=150)
    return Study(site, (means + rng.normal(size=150))[:, None], y, (0.0, 0.0))


def draw_rare_events(rng):
    site = np.arange(20).repeat(100)
    x = np.column_stack((rng.normal(size=2000), rng.integers(2, size=2000)))
    y = draw_outcomes(rng, -4.5 + x @ [0.5, 0.7] + rng.normal(0, 0.5, 20)[site], "logistic")
    return Study(site, x, y, (-4.5, 0.5, 0.7), "logistic")


def draw_rare_level(rng):
    """Return two classes, and an indicator that is 1 in about one row of a site."""
    site = np.arange(12).repeat(25)
    x = np.column_stack((rng.normal(size=300), rng.random(300) < 0.05))
    y = draw_outcomes(rng, -1.5 + x @ [0.5, 0.5] + rng.normal(0, 0.5, 12)[site], "logistic")
    return Study(site, x, y, (-1.5, 0.5, 0.5), "logistic")


def draw_overdispersed(rng):
    study = draw_plain(rng, rows=30, loss="poisson")
    scores = 1.5 + study.x @ [0.3, 0.5] + rng.normal(0, 0.4, 20)[study.site]
    y = draw_outcomes(rng, scores + np.log(rng.exponential(size=len(scores))), "poisson")
    return study._replace(y=y, truth=(1.5, 0.3, 0.5))


SCENARIOS: dict[str, Callable[[np.random.Generator], Study]] = {
    **{f"{sites} sites": partial(draw_plain, sites=sites) for sites in (4, 6, 12, 30)},
    "equal sites": partial(draw_plain, sites=12, level_sd=0.0, slope_sd=0.0),
    "unequal sizes": partial(draw_plain, sites=12, rows=[2000, 500] + [8] * 10),
    "mostly one row": partial(draw_plain, sites=60, rows=[1] * 40 + [2] * 10 + [5] * 10, slope_sd=0.0),
    "3 treated of 20": partial(draw_plain, treated=0.15, effect=4.0, slope_sd=0.0),
    "unequal noise": draw_unequal_noise,
    "skewed noise": partial(draw_costs, multiplies=False),
    "skewed, 40 sites": draw_costs,
    "skewed, 200 sites": partial(draw_costs, sites=200),
    "serial errors": draw_serial,
    "patients in sites": draw_patients,
    "before and after": draw_before_and_after,
    "year and its square": draw_years,
    "column means differ": partial(draw_context, strength=0.0),
    "context effect": draw_context,
    "classes": partial(draw_plain, rows=30, level_sd=0.7, loss="logistic"),
    "classes, 4 rows": partial(draw_plain, sites=80, rows=4, level_sd=2.0, slope_sd=0.0, loss="logistic"),
    "rare events": draw_rare_events,
    "rare level": draw_rare_level,
    "counts": partial(draw_plain, rows=30, effect=0.5, level_sd=0.7, slope_sd=0.0, loss="poisson"),
    "overdispersed counts": draw_overdispersed,
}
