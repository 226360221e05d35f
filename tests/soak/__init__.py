"""The soak: two connected clusters with all features on, under traffic, changes and faults."""
