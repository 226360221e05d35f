"""Serves the web page built from web/, and its HTTP API (docs/web.md)."""
