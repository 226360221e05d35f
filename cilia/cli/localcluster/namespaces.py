"""Creates and deletes the network namespaces of a local cluster with iproute2."""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import DIRECTORY, inside

HOST_SYSCTLS: Final = {"ipv4/ip_forward": "0"}
"""The distributions' default. Otherwise a new namespace inherits this machine's IPv4 settings."""
ROUTER_SYSCTLS: Final = {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "ipv6/conf/default/accept_dad": "0"}


class NetworkFailed(Failure):
    """An ``ip`` command failed."""

    def __init__(self, command: str, reason: str) -> None:
        super().__init__(f"failed to configure the local cluster's network: ip {command}: {reason.strip()}")


def create_namespace(name: str, *, is_router: bool = False) -> None:
    """Create a network namespace, and bring its loopback device up.

    Args:
        is_router: Enable forwarding, and disable duplicate address detection. With detection, the
            router would lack a link-local source for neighbour solicitations for about two seconds.

    Raises:
        NetworkFailed: The namespace already exists, or the process does not run as root.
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
    """Delete a network namespace and its links, if it exists."""
    if netns_path(name).exists():
        subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)


def namespaces_of(layout: Layout) -> list[str]:
    """Return all network namespaces of a cluster, its pods' included."""
    if not DIRECTORY.exists():
        return []
    return sorted(path.name for path in DIRECTORY.iterdir() if path.name.startswith(layout.namespace_prefix))


def ip(options: str, commands: Sequence[str]) -> None:
    """Run ``ip`` commands in order, as one batch.

    Raises:
        NetworkFailed: A command failed. The commands after it were not run.
    """
    run = subprocess.run(
        ["ip", *options.split(), "-batch", "-"], input="\n".join(commands), text=True, capture_output=True, check=False
    )
    if run.returncode:
        raise NetworkFailed("; ".join(commands), run.stderr)
