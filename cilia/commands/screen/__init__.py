"""Output formatting: human-readable (``terminal``, ``tables``) and machine-readable (``data``)."""
