"""The egress gateway at the node of a pod: classification of flows, probes and fail-over."""
