"""Provides this node's flows in Hubble's formats, through a local API and an exporter."""
