"""Turns off a node's host firewall from its console. It needs no agent and no control plane."""

import logging
import sys
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from cilia.kernel.datapath.array_memory import ArrayMemory
from cilia.kernel.datapath.errors import DatapathError, NotPinned
from cilia.kernel.datapath.maps import Map
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.files.disk import sync_files
from cilia.runtime.process.lifecycle import run_blocking_service
from services.agent.base.datapath.loader.host_hooks import OFF_FILE

log = logging.getLogger(__name__)


class Config(Struct, frozen=True, kw_only=True):
    """Settings of the program that turns off a node's host firewall from its console."""

    state_directory: Path = Path("/var/lib/cilia")
    """The agent's ``state_directory``."""
    pin_directory: Path = Path("/sys/fs/bpf/cilia")
    """The agent's ``pin_directory``."""
    log: LogConfig = LogConfig()


def turn_off(state: Path, pins: Path) -> bool:
    """Open the node, and keep it open. Return False if the pin directory has no host state."""
    has_maps = False
    try:
        (state / OFF_FILE).touch()
        sync_files([state / OFF_FILE])
    finally:  # a full disk must not keep the node closed
        with suppress(NotPinned), Map.open_pinned(pins, maps.HOST_STATE) as versions:
            versions.delete(0)
            with Map.open_pinned(pins, maps.CHANGE) as change, ArrayMemory(change) as counter:
                counter.add_u32(0, ChangePart.DONE)
            has_maps = True
    return has_maps


def run(config: Config) -> None:
    """Turn the firewall off, and say how to turn it on again."""
    try:
        if not turn_off(config.state_directory, config.pin_directory):
            log.warning("found no host firewall in %s (setting 'pin_directory')", config.pin_directory)
    except (DatapathError, OSError) as error:
        sys.exit(f"failed to turn off the host firewall: {error}")
    log.info("the host firewall is off until you delete %s", config.state_directory / OFF_FILE)


def main() -> None:
    """Entry point of ``cilia-host-firewall-off``."""
    run_blocking_service("host-firewall-off", Config, run)


if __name__ == "__main__":
    main()
