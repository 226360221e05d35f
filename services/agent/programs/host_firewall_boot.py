"""Enforces the snapshot of a node's confirmed host policy at boot, before the network is up.

The agent cannot start that early, because it needs the node's address. This program leaves in the
kernel what an agent on the snapshot leaves, with the same guards, so the agent takes over as after
a restart. Until then, host_lookup covers the devices that appear later. The node stays open in all
cases in which the agent would leave it open.
"""

import asyncio
import logging
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import HostAddressKind
from cilia.abi.structs import HostAddressKey, HostState
from cilia.contracts.host_policy import NO_VERSION
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.features import has_tcx
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.rcu import synchronize_rcu
from cilia.runtime.netlink.requests import new_local_veth
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.netlink.tc import TcBlocks, bind_to_blocks
from cilia.runtime.process.lifecycle import run_blocking_service
from services.agent.base.address import parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.loader.devices import HOST, MIN_IPV6_MTU_BYTES, NET, NodeDevices
from services.agent.base.datapath.loader.host_hooks import OFF_FILE, HostHooks
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.base.errors import AgentError
from services.agent.base.state import lock_node
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import AutomatonMaps
from services.agent.core.policy.contents import SlotContents
from services.agent.core.policy.maps import PolicyMaps
from services.agent.features.host_firewall.guards import Surroundings, guarded_flows, guarded_names
from services.agent.features.host_firewall.maps import FirewallMaps
from services.agent.features.host_firewall.saved import read_saved, saved_file
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT, Snapshot

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.05


def restore_firewall(config: Config) -> str:
    """Enforce the snapshot. Return why there is nothing to do, or an empty string.

    Raises:
        AgentError, DatapathError, OSError: The node stays open until its agent starts.
    """
    if not config.host_firewall or (Path(config.state_directory) / OFF_FILE).exists():
        return "the host firewall is off"
    if (Path(config.pin_directory) / maps.HOST_STATE.name).exists():
        return "the programs have been loaded since the boot"
    if not saved_file(config).exists():
        return "the node has no confirmed host policy"
    with lock_node(config):
        saved = read_saved(config)
        if not saved.snapshot or saved.snapshot.version != saved.probation.confirmed:
            return "the node has no snapshot of a confirmed host policy"
        blocks = TcBlocks(config.block, config.block + 1)
        with closing(HostHooks(Path(config.pin_directory), blocks)) as hooks:
            hooks.repair(config, _create_devices(blocks), has_links=has_tcx())
            if hooks.objects is None:
                raise OSError(hooks.error)
            _enforce(config, hooks.objects, saved.snapshot, saved.surroundings)
    return ""


def _create_devices(blocks: TcBlocks) -> NodeDevices:
    """Create the pair with the pods' tc blocks. Without it, the agent detaches all programs."""
    with RtNetlink() as netlink:
        if not ifindex(HOST):
            netlink.call(*new_local_veth(HOST, peer=NET, mtu_bytes=MIN_IPV6_MTU_BYTES, indexes=(0, 0)))
        with suppress(FileExistsError):
            netlink.call(*bind_to_blocks(ifindex(NET), blocks))
    return NodeDevices(ifindex(HOST), ifindex(NET), vxlan=0, uplinks=(), mtu_bytes=MIN_IPV6_MTU_BYTES)


def _enforce(config: Config, objects: LoadedObject, snapshot: Snapshot, around: Surroundings) -> None:
    """Write the maps. The state comes last, so that a failure leaves no rule without its guards."""
    with objects.map(maps.HOST_ADDRESSES) as addresses:
        own = filter(None, (config.ipv4, config.ipv6))
        addresses.update_many((HostAddressKey(parse_packed(each)), HostAddressKind.OWN) for each in own)
    slot = asyncio.run(_write_entries(objects, snapshot))
    with closing(FirewallMaps(objects, lambda: around.api_servers, lambda: guarded_names(around))) as firewall:
        firewall.set_snapshot_peers(snapshot.peers)
        firewall.write_guards(guarded_flows(config, around))
        firewall.write_state(HostState(0, SNAPSHOT_SUBJECT, NO_VERSION, slot, 0))


async def _write_entries(objects: LoadedObject, snapshot: Snapshot) -> int:
    """Write a snapshot's entries and name patterns, and return its slot."""
    wait_for_readers = partial(asyncio.to_thread, synchronize_rcu)
    with closing(PolicyMaps(objects)) as policy, closing(AutomatonMaps(objects)) as patterns:
        automata = Automata(patterns, wait_for_readers)
        contents = SlotContents(policy, automata, wait_for_readers)
        compiling = asyncio.ensure_future(automata.run(frozenset, lambda: None))
        try:
            while not contents.pin(SNAPSHOT_SUBJECT, dict(snapshot.entries)):
                if (await asyncio.wait([compiling], timeout=POLL_SECONDS))[0]:
                    compiling.result()  # it ends only with an error
        finally:
            compiling.cancel()
        return contents.slot(SNAPSHOT_SUBJECT)


def run(config: Config) -> None:
    """Restore the firewall, and log the outcome."""
    try:
        reason = restore_firewall(config)
    except (AgentError, DatapathError, OSError) as error:
        sys.exit(f"failed to load the host policy, so the node is open until its agent starts: {error}")
    log.info(
        "%s", f"loaded no host policy, because {reason}" if reason else "the snapshot of the host policy is enforced"
    )


if __name__ == "__main__":
    run_blocking_service("agent", Config, run)
