"""The identity component, which assigns a numeric identity to each set of pod labels."""
