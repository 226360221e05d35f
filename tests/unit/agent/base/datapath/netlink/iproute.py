"""Runs iproute2's ``ip`` command for the netlink tests."""

import subprocess


def ip(*commands: str) -> None:
    """Carry commands out in the thread's namespace."""
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
