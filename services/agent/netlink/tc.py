"""Re-exports :mod:`cilia.netlink.tc`."""

from cilia.netlink.tc import *  # noqa: F403
