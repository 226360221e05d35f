"""Serves the web page built from web/, and its HTTP API (docs/guides/web.md)."""
