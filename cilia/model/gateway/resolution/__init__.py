"""The steps of the resolver. Each is repeated when its inputs change."""
