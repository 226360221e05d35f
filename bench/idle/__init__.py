"""Measures the CPU and memory use of an idle three-node cluster, against an earlier release."""
