"""Reads YAML and JSON manifests of any kind, and describes their schemas."""
