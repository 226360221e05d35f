"""Starts, supervises and stops the long-running asyncio tasks of a component's process."""
