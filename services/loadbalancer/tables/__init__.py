"""Incrementally derives the services and backends tables from the stored state. No I/O."""
