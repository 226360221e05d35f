"""Tests of Service load balancing in the BPF programs on pods' links."""
