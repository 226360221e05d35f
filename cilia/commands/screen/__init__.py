"""Screen: how results look to people (``terminal``, ``tables``) and to programs (``data``)."""
