"""From settings to a checked plan: create every component, and refuse incompatible ones before round 0."""
