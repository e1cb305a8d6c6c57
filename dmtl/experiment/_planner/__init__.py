"""The decisions of the planner, with one module for each subject. ``experiment/plan.py`` makes them in order."""
