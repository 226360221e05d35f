"""Re-exports :mod:`cilia.netlink.rtnetlink`."""

from cilia.netlink.rtnetlink import *  # noqa: F403
