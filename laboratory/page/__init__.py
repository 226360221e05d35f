"""Helpers for testing Cilia's web page: a headless browser, and clusters with sample traffic."""
