"""Saves the cluster's encryption state on disk, and derives the BPF programs' encryption settings
from it.

The agent loads its BPF programs before it connects to NATS. Without the saved state, the node would
allow unencrypted traffic after a restart or a reboot.
"""

import logging
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgspec

from cilia.contracts.encryption import DEVICES, Phase, Plan, Step
from cilia.runtime.files.disk import replace_file, sync_files
from services.agent.base.datapath.netlink.queries import ifindex

log = logging.getLogger(__name__)

PLAN_FILE: Final = "encryption.json"
LOST_PLAN: Final = Plan(version=-1, step=Step(Phase.STRICT))
"""Replaces a lost file until ipam responds. The devices and routes stay as they are meanwhile."""
WIREGUARD_OVERHEAD_BYTES: Final = 60
WIREGUARD_BLOCK_BYTES: Final = 16


class DatapathEncryption(NamedTuple):
    """The part of a plan that affects the programs. A key rotation does not change it."""

    port: int = 0
    """First WireGuard port; 0: encryption is off."""
    encrypts: bool = False
    is_strict: bool = False
    has_uplinks: bool = False
    """The WireGuard devices carry node-to-node traffic, so they masquerade and serve NodePorts."""
    exempt_ports: tuple[int, ...] = ()

    @classmethod
    def from_plan(cls, plan: Plan) -> Self:
        """Return the state for a plan's current step."""
        phase = plan.step.phase
        if phase is Phase.OFF:
            return cls()
        has_uplinks = phase.includes(Phase.NODES_READY)
        exempt_ports = plan.exempt_ports if has_uplinks else ()
        return cls(plan.port, phase.includes(Phase.SENDING), phase.includes(Phase.STRICT), has_uplinks, exempt_ports)


UNENCRYPTED: Final = DatapathEncryption()


def wireguard_mtu(underlay_bytes: int) -> int:
    """Return the longest packet that fits into the underlay after WireGuard has padded it."""
    return (underlay_bytes - WIREGUARD_OVERHEAD_BYTES) // WIREGUARD_BLOCK_BYTES * WIREGUARD_BLOCK_BYTES


def read_plan(state_directory: str) -> Plan:
    """Return the saved plan, or LOST_PLAN if there should be one and it cannot be read."""
    path = Path(state_directory) / PLAN_FILE
    try:
        return _decode_plan(path.read_bytes())
    except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
        if isinstance(error, FileNotFoundError) and not any(map(ifindex, DEVICES)):
            return Plan()
        log.error(
            "failed to read the encryption state in %s, so unencrypted traffic is dropped until the ipam component responds: %s",
            path,
            error,
        )
        return LOST_PLAN


def _decode_plan(data: bytes) -> Plan:
    """Decode a plan. A missing phase must not fall back to its default, which is off."""
    plan = msgspec.json.decode(data, type=Plan)
    if "phase" not in msgspec.json.decode(data).get("step", ()):
        raise ValueError("step.phase is missing")
    return plan


def write_plan(state_directory: str, plan: Plan) -> None:
    """Save a plan, and block until the disk has it."""
    path = Path(state_directory) / PLAN_FILE
    replace_file(path, msgspec.json.encode(plan))
    sync_files([path])
