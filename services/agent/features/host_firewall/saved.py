"""Saves the host firewall's state, so that a node returns to its confirmed version after a boot."""

import zlib
from pathlib import Path

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import asdict

from cilia.contracts.host_policy import is_host_version
from cilia.runtime.files.disk import read_or_set_aside, replace_file, sync_files
from services.agent.base.config import Config
from services.agent.features.host_firewall.disabled import FIREWALL_FILE
from services.agent.features.host_firewall.guards import Surroundings, guarded_flows
from services.agent.features.host_firewall.probation import Probation
from services.agent.features.host_firewall.snapshot import Snapshot


class Saved(Struct, frozen=True):
    """Content of the file."""

    probation: Probation
    surroundings: Surroundings
    snapshot: Snapshot | None = None


class _Seal(Struct, frozen=True):
    """The snapshot's bytes and their CRC-32. A damaged snapshot would get no probation."""

    snapshot: Raw = Raw()
    checksum: int = 0


def saved_file(config: Config) -> Path:
    """Return the path of the file."""
    return Path(config.state_directory) / FIREWALL_FILE


def read_saved(config: Config) -> Saved:
    """Return the saved state. Without a valid file, the node's version gets a new probation."""

    def decode(data: bytes) -> Saved:
        try:
            saved, seal = msgspec.json.decode(data, type=Saved), msgspec.json.decode(data, type=_Seal)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ValueError(str(error)) from error
        if saved.snapshot and zlib.crc32(seal.snapshot) != seal.checksum:
            raise ValueError(f"checksum: {seal.checksum} does not match the snapshot")
        if (version := saved.probation.confirmed) and not is_host_version(version):
            raise ValueError(f"probation.confirmed: {version} is not a host version")
        for guard in guarded_flows(config, saved.surroundings):  # raises for an invalid address
            if not 0 <= (guard.port or 0) <= 65_535:
                raise ValueError(f"surroundings: {guard.port} is not a port")
        return saved

    return read_or_set_aside(saved_file(config), decode) or Saved(Probation(), Surroundings())


def write_saved(config: Config, saved: Saved) -> None:
    """Save the state, and block until the disk has it."""
    snapshot = msgspec.json.encode(saved.snapshot)
    seal = _Seal(Raw(snapshot), zlib.crc32(snapshot))
    replace_file(saved_file(config), msgspec.json.encode(asdict(saved) | asdict(seal)))
    sync_files([saved_file(config)])
