"""The files through which the agent configures ``cilia-proxy``, the process that runs Envoy.

Envoy runs while STATE_FILE exists. The agent replaces that file atomically, and then connects to
CONTROL_SOCKET. On each connection, ``cilia-proxy`` rereads the file if it has changed, and waits up
to SYNC_SECONDS until Envoy enforces it. It then replies with a :class:`ProxyStatus` as JSON, and
closes the connection.
"""

from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta, Struct

from cilia.contracts.layer7 import Layer7

STATE_FILE: Final = "state.json"
"""A :class:`ProxyState`. It contains secrets, so only root may read it."""
CONTROL_SOCKET: Final = "control.sock"
ACCESS_LOG: Final = "access.fifo"
"""A named pipe from Envoy to the agent."""
SYNC_SECONDS: Final = 2.0
GRACE_SECONDS: Final = 2.0
"""Time after a change of listeners in which the requests that began before it can still finish."""
PROXY_DEVICE: Final = "lxc000"
"""Host end of Envoy's link. No pod has this name, but host firewalls, network managers and the
agents of all releases treat it as a pod's link.
"""
TO_POD_MARK: Final = 1
"""Socket mark of Envoy's upstream connections under ingress rules (bpf/maps/http_proxy.h)."""
MAX_CONNECTIONS: Final = 50_000
MAX_MEMORY_MIB: Final = 2048
"""Defaults of the settings ``proxy.max_connections`` and ``proxy.max_memory_mib``."""

Secrets = dict[str, dict[str, bytes]]
"""The items of each secret, by ``namespace/name``."""


class LogSettings(Struct, frozen=True, kw_only=True):
    """Settings of Envoy's access log, from which HTTP flows are made."""

    enabled: bool = True
    query: bool = False
    headers: tuple[str, ...] = ()


class ProxySettings(Struct, frozen=True, kw_only=True):
    """Settings of Envoy and its link."""

    envoy: str
    """Path of the program, or its name in PATH."""
    workers: Annotated[int, Meta(ge=1, le=256)]
    versions: tuple[Annotated[int, Meta(ge=4, le=6, multiple_of=2)], ...]
    """IP versions of the pods."""
    pin_directory: str
    ingress_block: Annotated[int, Meta(ge=1, lt=1 << 32)]
    mtu_bytes: Annotated[int, Meta(ge=68, le=65535)]
    log: LogSettings = LogSettings()
    max_connections: Annotated[int, Meta(ge=1)] = MAX_CONNECTIONS
    max_memory_mib: Annotated[int, Meta(ge=1)] = MAX_MEMORY_MIB


class Listener(Struct, frozen=True, kw_only=True):
    """The rules for the connections that the data plane sends to one listener ID.

    All the rules apply, because the data plane has already checked peers and ``fqdns``. An ID keeps
    its direction and its rules' TLS fields. Its HTTP rules, ``unmatched`` and secrets may change.
    """

    id: Annotated[int, Meta(ge=1, lt=1 << 32)]
    name: str = ""
    """The agent's name for the listener. Only a restarted agent reads it, to keep the same ID."""
    egress: bool
    subject: int
    """Identity of the local pods."""
    policy: Layer7


class ProxyState(Struct, frozen=True, kw_only=True):
    """Everything that Envoy must enforce."""

    generation: int
    """Version of the state, which changes with each write."""
    settings: ProxySettings
    listeners: tuple[Listener, ...] = ()
    secrets: Secrets = {}
    leaving: tuple[str, ...] = ()
    """Addresses of pods that are being deleted. Their connections in Envoy are closed."""
    retiring: tuple[int, ...] = ()
    """IDs of listeners that get no new connections. The agent removes them once they are idle."""


class ProxyUsage(Struct, frozen=True, kw_only=True):
    """How close the serving Envoy is to its limits."""

    heap_bytes: int = 0
    limited: int = 0
    """Number of clients and pods that have used up their share."""


class ProxyStatus(Struct, frozen=True, kw_only=True):
    """The status that the supervisor returns on its control socket."""

    generation: int = 0
    """Generation of the state that every running Envoy enforces with open listeners; 0 if Envoy is
    not serving.
    """
    problems: tuple[str, ...] = ()
    """Problems to show in ``cilia status``, one sentence each."""
    closed: frozenset[int] = frozenset()
    """IDs of the listeners of this generation that Envoy could not open."""
    envoy_version: str = ""
    updates: int = 0
    """Number of configuration messages that this supervisor has sent to Envoy."""
    discarded_flows: int = 0
    """Lines of the access log that this supervisor discarded because the pipe stayed full."""
    idle: frozenset[int] = frozenset()
    """IDs of the retiring listeners that have no connections."""
    usage: ProxyUsage = ProxyUsage()


def proxy_directory(state_directory: str | Path) -> Path:
    """Return the directory, which is a part of the agent's state directory."""
    return Path(state_directory, "proxy")
