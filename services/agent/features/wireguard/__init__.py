"""Configuration of WireGuard devices."""
