"""History: flows, and the state behind their verdicts, in files (docs/history.md)."""
