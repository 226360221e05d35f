"""Re-exports :mod:`cilia.netlink.requests`."""

from cilia.netlink.requests import *  # noqa: F403
