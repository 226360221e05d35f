"""The explicit egress denials that gateways enforce (:mod:`cilia.contracts.gateway_denials`)."""
