"""The egress policies that gateways enforce (:mod:`cilia.contracts.gateway_denials`)."""
