"""Network namespaces of a local cluster, made and removed with iproute2."""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cilia.errors import Failure
from cilia.localcluster.layout import Layout, netns_path
from cilia.net.netns import DIRECTORY, inside

HOST_SYSCTLS: Final = {"ipv4/ip_forward": "0"}
"""As distributions ship a host. A new namespace would inherit this machine's IPv4 settings."""
ROUTER_SYSCTLS: Final = {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "ipv6/conf/default/accept_dad": "0"}


class NetworkFailed(Failure):
    """iproute2 refused something."""

    def __init__(self, command: str, reason: str) -> None:
        super().__init__(f"ip {command}: {reason.strip()}")


def create_namespace(name: str, *, is_router: bool = False) -> None:
    """Make a network namespace with its loopback device up.

    Args:
        is_router: It forwards. Its links also skip duplicate address detection, because for about
            two seconds it would have no link-local address to send neighbour solicitations from.

    Raises:
        NetworkFailed: It exists already, or root is missing.
    """
    ip("", [f"netns add {name}"])
    ip(f"-n {name}", ["link set lo up"])
    set_sysctls(name, ROUTER_SYSCTLS if is_router else HOST_SYSCTLS)


def set_sysctls(name: str, values: Mapping[str, str]) -> None:
    """Set sysctls of a network namespace, by their paths below /proc/sys/net."""
    with inside(netns_path(name)):
        for path, value in values.items():
            Path("/proc/sys/net", path).write_text(value)


def delete_namespace(name: str) -> None:
    """Remove a network namespace and the links in it; one that is gone is fine."""
    if netns_path(name).exists():
        subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)


def namespaces_of(layout: Layout) -> list[str]:
    """Return all network namespaces of a cluster, its pods' included."""
    if not DIRECTORY.exists():
        return []
    return sorted(path.name for path in DIRECTORY.iterdir() if path.name.startswith(layout.namespace_prefix))


def ip(options: str, commands: Sequence[str]) -> None:
    """Run iproute2's commands in order, all in one process.

    Raises:
        NetworkFailed: One was refused; those after it were not run.
    """
    run = subprocess.run(
        ["ip", *options.split(), "-batch", "-"], input="\n".join(commands), text=True, capture_output=True, check=False
    )
    if run.returncode:
        raise NetworkFailed("; ".join(commands), run.stderr)
