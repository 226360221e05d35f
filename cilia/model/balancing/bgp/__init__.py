"""Parsers of Cilium's BGP objects."""
