"""Gateways, beside Envoy configured by hand and Traefik; see :mod:`bench.gateway.__main__`."""
