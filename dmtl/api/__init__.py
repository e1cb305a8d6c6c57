"""The Python functions and classes that start runs: ``fit``, ``simulate`` and the estimators for scikit-learn."""
