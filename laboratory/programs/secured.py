"""Starts etcd and NATS with mutual TLS for tests, using credentials from ``cilia pki``."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cilia.bus import BusConfig
from cilia.cli.localcluster.credentials import etcd_options
from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.directory import NATS_CONFIG, PkiDirectory
from cilia.store.kvstore import EtcdConfig
from laboratory.programs.servers import Server, start_etcd, start_nats

HERE = "127.0.0.1"


@contextmanager
def start_secure_etcd(directory: Path, pki: PkiDirectory) -> Iterator[Server]:
    """Run an etcd that requires client certificates."""
    with start_etcd(directory, etcd_options(pki), scheme="https") as server:
        yield server


@contextmanager
def start_secure_nats(directory: Path, pki: PkiDirectory) -> Iterator[Server]:
    """Run a NATS server that enforces the permissions of each certificate."""
    with start_nats(directory, ("-c", str(pki.of(Principal(Role.NATS)) / NATS_CONFIG))) as server:
        yield server


def as_client_of(server: Server, pki: PkiDirectory, name: str, connect_seconds: float = 30.0) -> BusConfig:
    """Return the settings by which a principal connects to the bus."""
    return BusConfig(urls=(server.url,), tls=pki.path / name, connect_seconds=connect_seconds)


def as_client_of_etcd(server: Server, pki: PkiDirectory, name: str) -> EtcdConfig:
    """Return the settings by which a principal connects to etcd."""
    return EtcdConfig(endpoints=(server.address,), tls=pki.path / name)
