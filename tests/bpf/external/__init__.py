"""Tests of Service load balancing for packets that arrive from outside the node, on an uplink."""
