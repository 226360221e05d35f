"""Cilia on a real cluster of two nodes, as ``cilia install`` leaves it.

They use the running cluster that ``$LABORATORY_CLUSTER`` names; ``make kubernetes`` starts one.
"""
