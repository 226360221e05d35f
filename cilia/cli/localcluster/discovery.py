"""Finds running local clusters through their state files. Every command imports this module."""

import os
import re
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct

from cilia.runtime.errors import Failure
from cilia.runtime.files.formats import FORMAT_VERSION, check_json_format
from cilia.runtime.net.netns import DIRECTORY as NAMESPACES

STATE_DIRECTORY: Final = Path("/run/cilia")
STATE_FILE: Final = "cluster.json"
_NAME_RE: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?")


class BadClusterName(Failure):
    """A cluster name cannot be used in NATS subjects, etcd keys, paths and namespace names."""

    exit_code = 2

    def __init__(self, name: str) -> None:
        super().__init__(
            f"invalid cluster name {name!r}: use lower case letters, digits and dashes, at most 32 characters"
        )


class NoSuchCluster(Failure):
    """No local cluster has the given name."""

    exit_code = 2

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        there = f"local clusters: {', '.join(known)}" if known else "none is running; start one with 'cilia cluster up'"
        super().__init__(f"no cluster {name!r}; {there}")


class DamagedStateFile(Failure):
    """A local cluster's state file cannot be read."""

    def __init__(self, name: str, reason: str) -> None:
        path = state_directory(name) / STATE_FILE
        super().__init__(f"{path} is damaged: {reason}; 'cilia cluster down --name {name}' removes the cluster")


class AmbiguousCluster(Failure):
    """Several local clusters are running, and the command does not select one."""

    exit_code = 2

    def __init__(self, names: tuple[str, ...]) -> None:
        super().__init__(
            f"there are several local clusters ({', '.join(names)}): select one with --cluster or $CILIA_CLUSTER"
        )


class NeedsRoot(Failure):
    """The user is not root, and so cannot enter namespaces or load BPF programs."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} needs root: run this with sudo")


def require_root(what: str = "a local cluster") -> None:
    """Raise NeedsRoot unless the process runs as root."""
    if os.geteuid():
        raise NeedsRoot(what)


class _SecurityState(Struct, frozen=True, kw_only=True):
    credentials: str = ""
    """Directory with the credentials of the user who started the cluster; empty without TLS."""
    format_version: int = FORMAT_VERSION


class LocalClusterAddress(_SecurityState, frozen=True):
    """Address of a local cluster, from its state file."""

    name: str
    nats: str
    """URL of the bus, in the network namespace ``hub``."""
    hub: str
    etcd: str
    """``host:port`` of etcd, in the network namespace ``hub``."""

    @property
    def hub_path(self) -> Path:
        """Path of the network namespace of the bus."""
        return NAMESPACES / self.hub


State = TypeVar("State", bound=LocalClusterAddress)


def state_directory(name: str) -> Path:
    """Return the directory of a cluster's files.

    Raises:
        BadClusterName: The name is invalid.
    """
    if not _NAME_RE.fullmatch(name):
        raise BadClusterName(name)
    return STATE_DIRECTORY / name


def credentials_directory(name: str) -> Path:
    """Return the directory that ``cilia pki`` keeps for a cluster, if it has TLS.

    Raises:
        BadClusterName: The name is invalid.
    """
    return state_directory(name) / "pki"


def token_file(name: str) -> Path:
    """Return the path of the file with the access token for hubble's web page."""
    return state_directory(name) / "web-token"


def cluster_names() -> tuple[str, ...]:
    """Return the names of the clusters on this machine."""
    return tuple(sorted(path.parent.name for path in STATE_DIRECTORY.glob(f"*/{STATE_FILE}")))


def read_state_file(name: str) -> bytes:
    """Return a cluster's state file as it is.

    Raises:
        BadClusterName, NoSuchCluster: The name is invalid, or the cluster does not exist.
    """
    try:
        return (state_directory(name) / STATE_FILE).read_bytes()
    except FileNotFoundError:
        raise NoSuchCluster(name, cluster_names()) from None


def read_state(name: str, kind: type[State]) -> State:
    """Return a cluster's state, which any release may have written.

    Raises:
        BadClusterName, NoSuchCluster: The name is invalid, or the cluster does not exist.
        UnsupportedFormat, DamagedStateFile: The state file cannot be read.
    """
    data = read_state_file(name)
    try:
        check_json_format(str(state_directory(name) / STATE_FILE), data)
        fields = msgspec.json.decode(data, type=dict[str, Any])
        fields.setdefault("hub", f"cilia-{name}.hub")  # format version 1 did not store it
        return msgspec.convert(fields | {"format_version": FORMAT_VERSION}, kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedStateFile(name, str(error)) from error


def find_cluster(name: str | None) -> LocalClusterAddress:
    """Return the named cluster, or else ``$CILIA_CLUSTER``, or else the only running cluster.

    Raises:
        BadClusterName, NoSuchCluster: The name is invalid, or the cluster does not exist.
        Ambiguous: Several clusters are running, and none was named.
        NeedsRoot: The process does not run as root.
    """
    require_root()
    wanted = name or os.environ.get("CILIA_CLUSTER")
    names = cluster_names()
    if not wanted and len(names) > 1:
        raise AmbiguousCluster(names)
    found = wanted or (names[0] if names else "local")
    return read_state(found, LocalClusterAddress)
