"""Selects kernel WireGuard or wireguard-go for a local cluster, and enables encryption."""

from collections.abc import Callable
from contextlib import suppress

from cilia.cli.localcluster.agent_client import AgentUnreachable, call
from cilia.cli.localcluster.programs import run_cilia, search_program
from cilia.cli.localcluster.state import ClusterState
from cilia.contracts.agent import AGENT_STATUS
from cilia.contracts.encryption import Phase
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure, Refused
from cilia.runtime.netlink.generic import kernel_has_wireguard


class CannotEncrypt(Failure):
    """Encryption cannot be enabled in a local cluster."""

    def __init__(self, cluster: str, reason: str) -> None:
        super().__init__(f"cannot encrypt cluster {cluster!r}: {reason}")


def wireguard_environment() -> dict[str, str]:
    """Return the variable that makes agents use wireguard-go, if only that is available."""
    program = search_program("wireguard-go")
    return {"CILIA_WIREGUARD_GO": program} if program and not kernel_has_wireguard() else {}


def require_wireguard(cluster: str) -> None:
    """Raise CannotEncrypt if this machine has no implementation of WireGuard."""
    if not kernel_has_wireguard() and not search_program("wireguard-go"):
        advice = "On Debian and Ubuntu, run: apt-get install wireguard-go"
        raise CannotEncrypt(cluster, f"the kernel has no WireGuard, and wireguard-go is not installed. {advice}")


def enable_encryption(cluster: str, timeout_seconds: float, progress: Callable[[str], None]) -> None:
    """Enable encryption, and wait until all nodes are strict.

    Raises:
        CannotEncrypt: The change was refused, or did not finish in time.
    """
    run = run_cilia(cluster, "encrypt", "enable", "--timeout", f"{timeout_seconds:g}s")
    if run.returncode:
        raise CannotEncrypt(cluster, run.stderr.rpartition("cilia: ")[2].strip())
    progress("encryption")


def is_encrypted(state: ClusterState) -> bool:
    """Return True if the first agent that responds has encryption on."""
    for node in state.nodes:
        with suppress(AgentUnreachable, Refused):
            status = call(state.layout.agent_socket(node.name), AGENT_STATUS, Empty(), timeout_seconds=5)
            return status.encryption is not None and status.encryption.step.phase is not Phase.OFF
    return False
