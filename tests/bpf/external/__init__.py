"""Services for what comes by an uplink."""
