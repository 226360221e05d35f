"""Translates a gateway's parts, backends and keys into Envoy's resources. No I/O."""
