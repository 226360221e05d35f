"""Saves the host firewall's state, so that a node returns to its confirmed version after a boot."""

from pathlib import Path

import msgspec
from msgspec import Struct

from cilia.contracts.host_policy import is_host_version
from cilia.files.disk import read_or_set_aside, replace_file, sync_files
from services.agent.config import Config
from services.agent.security.host_firewall.disabled import FIREWALL_FILE
from services.agent.security.host_firewall.guards import Surroundings, guarded_flows
from services.agent.security.host_firewall.probation import Probation


class Saved(Struct, frozen=True):
    """Content of the file."""

    probation: Probation
    surroundings: Surroundings


def saved_file(config: Config) -> Path:
    """Return the path of the file."""
    return Path(config.state_directory) / FIREWALL_FILE


def read_saved(config: Config) -> Saved:
    """Return the saved state. Without a valid file, the node's version gets a new probation."""

    def decode(data: bytes) -> Saved:
        try:
            saved = msgspec.json.decode(data, type=Saved)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ValueError(str(error)) from error
        if (version := saved.probation.confirmed) and not is_host_version(version):
            raise ValueError(f"probation.confirmed: {version} is not a host version")
        for guard in guarded_flows(config, saved.surroundings):  # raises for an invalid address
            if not 0 <= (guard.port or 0) <= 65_535:
                raise ValueError(f"surroundings: {guard.port} is not a port")
        return saved

    return read_or_set_aside(saved_file(config), decode) or Saved(Probation(), Surroundings())


def write_saved(config: Config, saved: Saved) -> None:
    """Save the state, and block until the disk has it."""
    replace_file(saved_file(config), msgspec.json.encode(saved))
    sync_files([saved_file(config)])
