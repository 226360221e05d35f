"""The operator component, which finds cluster-wide problems for ``cilia status``."""
