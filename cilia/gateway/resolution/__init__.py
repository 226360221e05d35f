"""The steps of the resolver. Each is a function of one key, and is repeated when its inputs change."""
