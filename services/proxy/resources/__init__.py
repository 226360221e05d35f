"""Translates HTTP and TLS policy rules into Envoy's xDS resources, in JSON form. No I/O.

Envoy drains the connections of a filter chain whenever the chain changes. The output is therefore
deterministic, and everything that may change is kept outside the chains. HTTP rules become routes,
and certificates become SDS secrets. The verdict for a non-HTTP connection is stored in the metadata
of an Envoy cluster.
"""
