"""Tests of the egress gateway at the node of a pod."""
