"""Renders the CLI's output: wrapped and coloured text, tables, and JSONPath templates."""
