"""A method that starts from trained models raises its training loss by cooperating, which is no fault."""

import numpy as np
import pandas as pd

import dmtl


def test_a_study_does_not_call_good_models_of_a_learnt_strength_untrained():
    generator = np.random.default_rng(0)
    sites, classes = np.divmod(np.arange(320) % 16, 4)
    features = generator.normal(size=(320, 24))
    features[:, :4] += 5 * generator.normal(size=(4, 4, 4))[sites, classes]
    table = pd.DataFrame(features).add_prefix("x").assign(site=sites, y=np.array([*"abcd"])[classes])
    options = {"data": table, "target": "y", "task": "site", "test": 0.6, "topology": "complete"}
    study = dmtl.run_study({"screen": ["median"]}, seeds=1, algorithm="laplacian:strength=auto", **options)
    assert study.runs["test_error"].mean() < 0.2
    assert not any("untrained" in warning for warning in study.warnings)
