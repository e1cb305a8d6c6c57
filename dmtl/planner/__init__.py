"""Turn a configuration into a checked plan: create all components, and refuse incompatible ones before round 0."""
