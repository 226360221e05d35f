"""Tests of the chart, by real helm and against a real API server."""
