"""Commands that show flows and events: ``monitor``, ``flows``, ``events``, ``at`` and ``ui``."""
