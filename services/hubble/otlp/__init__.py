"""Exports flows as log records to an OpenTelemetry collector."""
