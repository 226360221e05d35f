"""Removes everything that the agent created on a node, and unregisters the node.

BPF programs, routes, devices, pod links, pinned maps and state files normally outlive the agent, so
that pods stay connected. Teardown is for a node that leaves the cluster: running pods lose their
network. On underlay devices, only Cilia's own programs are removed.
"""

import logging
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import structs
from pyroute2.iproute.linux import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from cilia.bus import connect_bus
from cilia.contracts import encryption
from cilia.contracts.ids import Incarnation
from cilia.contracts.ipam import IPAM_UNREGISTER, UnregisterNode
from cilia.envoy.processes import LOOKUP_PIN, kill_envoys
from cilia.envoy.runner_files import replicas_directory
from cilia.kernel.datapath.migration import COMMIT_MARKER, MAP_PREFIX
from cilia.kernel.datapath.objects import NEXT_PINS_DIR
from cilia.model.dns.files import PROXY_DEVICE, dns_directory
from cilia.model.http import files as proxy_files
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.netlink.tc import TrafficControl
from cilia.runtime.process.lifecycle import run_service
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import drop_all_links, drop_filters
from services.agent.base.datapath.loader.devices import HOST, VXLAN
from services.agent.base.datapath.loader.egress_hooks import drop_egress_hooks
from services.agent.base.datapath.loader.encryption import PLAN_FILE
from services.agent.base.datapath.loader.host_hooks import OFF_FILE, drop_host_hooks
from services.agent.base.datapath.loader.socket_hooks import OWN_MAPS
from services.agent.base.datapath.netlink.worker import open_worker
from services.agent.base.state import FORMAT_LINK, lock_node, owner_file, read_owner
from services.agent.core.endpoint.previous_owners import OWNERS_FILE
from services.agent.core.endpoint.records import PodRecords
from services.agent.core.endpoint.stages import host_interface
from services.agent.core.node.recovery import CHECKPOINT_FILE, SOURCES_FILE
from services.agent.core.node.registration import MEMBERSHIP_FILE, read_membership
from services.agent.core.node.releases import RELEASES_FILE
from services.agent.core.routes.table import RouteTable
from services.agent.features.bgp.speaker import remove_bgp
from services.agent.features.cni.installation import uninstall
from services.agent.features.egress.saved import policies_file
from services.agent.features.encryption.coverage import COVERAGE_FILE
from services.agent.features.encryption.reverse_path import restore_filters
from services.agent.features.encryption.routing import remove_routing
from services.agent.features.host_firewall.disabled import COPIES_FILE, FIREWALL_FILE
from services.agent.features.node_health.link import HEALTH_DEVICE
from services.agent.features.node_health.rollout import BASELINE_FILE
from services.agent.features.wireguard.kernel import KernelDriver
from services.agent.features.workloads.machine import MACHINE_FILE

log = logging.getLogger(__name__)

DEVICES: Final = (HOST, VXLAN)
UNREGISTER_SECONDS: Final = 5.0
"""Timeout for connecting to the bus, and again for ipam's response."""


async def run(config: Config) -> None:
    """Remove the node's kernel state in a worker thread, and then unregister the node."""
    membership = Path(config.state_directory) / MEMBERSHIP_FILE
    read_owner(owner_file(config))  # refuses a newer format before its files are taken as damaged
    kept = read_membership(membership)
    async with open_worker("links") as worker:
        await worker.run(tear_down, config)
    if kept.incarnation:
        await unregister_node(config, kept.incarnation)
    for file in (membership, membership.with_name(MACHINE_FILE), owner_file(config)):
        file.unlink(missing_ok=True)


async def unregister_node(config: Config, incarnation: Incarnation) -> None:
    """Unregister the node from ipam. On failure, log the command that does so manually."""
    request, nats = (
        UnregisterNode(config.node, incarnation),
        structs.replace(config.nats, connect_seconds=UNREGISTER_SECONDS),
    )
    try:
        async with connect_bus(nats, cluster=config.cluster, name=f"agent.{config.node}") as bus:
            await bus.call(IPAM_UNREGISTER, request, timeout=UNREGISTER_SECONDS)
    except (Refused, Unavailable) as error:
        log.warning("failed to unregister this node (%s); run: cilia node delete %s", error, config.node)


def tear_down(config: Config) -> None:
    """Remove all of Cilia's state from the node, skipping anything that is already gone.

    Raises:
        AgentRuns: Nothing is removed, because the running agent would recreate it.
    """
    with lock_node(config):
        uninstall(config.cni)
        _tear_down(config)


def _tear_down(config: Config) -> None:
    endpoints = Path(config.state_directory) / "endpoints"
    records = PodRecords(endpoints)
    links = [*(pod.host_interface for pod in records.load()), *map(host_interface, records.lost)]
    remove_bgp(config.state_directory)
    shutil.rmtree(dns_directory(config.state_directory), ignore_errors=True)  # cilia-dns then exits
    _remove_envoy(config)
    shutil.rmtree(replicas_directory(config.state_directory), ignore_errors=True)  # their runners then kill them
    _remove_devices(*links)  # first, because pods would send in clear text without the programs
    drop_all_links(Path(config.pin_directory))
    with TrafficControl() as control:
        drop_host_hooks(Path(config.pin_directory), control)
        drop_egress_hooks(Path(config.pin_directory), control)
        drop_filters(control)
    _remove_routes()
    _remove_devices(HEALTH_DEVICE, *DEVICES)
    remove_encryption(Path(config.state_directory))
    _remove_pins(Path(config.pin_directory))
    for device in (PROXY_DEVICE, proxy_files.PROXY_DEVICE):
        with suppress(NetlinkError):  # its process may be deleting the link too
            _remove_devices(device)
    shutil.rmtree(endpoints, ignore_errors=True)
    policies_file(config.state_directory).unlink(missing_ok=True)
    of_firewall = FIREWALL_FILE, COPIES_FILE, OFF_FILE
    for name in (RELEASES_FILE, OWNERS_FILE, CHECKPOINT_FILE, SOURCES_FILE, BASELINE_FILE, *of_firewall):
        endpoints.with_name(name).unlink(missing_ok=True)
    log.info("removed Cilia from the node", extra={"pods": len(links)})


def _remove_envoy(config: Config) -> None:
    directory = proxy_files.proxy_directory(config.state_directory)
    (directory / proxy_files.STATE_FILE).unlink(missing_ok=True)  # cilia-proxy then exits
    kill_envoys(directory)  # cilia-proxy may not be running
    shutil.rmtree(directory, ignore_errors=True)


def remove_encryption(state: Path) -> None:
    """Remove WireGuard's rules, routes, devices and files."""
    remove_routing()
    restore_filters(state)
    for device in encryption.DEVICES:
        KernelDriver().delete(device)  # wireguard-go exits when its link is deleted
    shutil.rmtree(state / "wireguard", ignore_errors=True)
    for name in (PLAN_FILE, COVERAGE_FILE):
        (state / name).unlink(missing_ok=True)


def _remove_pins(directory: Path) -> None:
    """Remove the pins. Subdirectories are kept, because other agents on this machine may use
    them.
    """
    for unfinished in (NEXT_PINS_DIR, COMMIT_MARKER):
        shutil.rmtree(directory / unfinished, ignore_errors=True)
    for pin in (*directory.glob(f"{MAP_PREFIX}*"), *directory.glob(f"{OWN_MAPS}*"), *directory.glob("inspect_dns*")):
        pin.unlink()
    for name in (FORMAT_LINK, LOOKUP_PIN):
        (directory / name).unlink(missing_ok=True)
    with suppress(OSError):
        directory.rmdir()


def _remove_routes() -> None:
    table = RouteTable()
    try:
        table.write(dict.fromkeys(table.read()))
    finally:
        table.close()


def _remove_devices(*names: str) -> None:
    with IPRoute() as netlink:
        for name in names:
            for index in netlink.link_lookup(ifname=name):
                netlink.link("del", index=index)


def main() -> None:
    """Entry point of ``cilia-agent-teardown``; takes the agent's settings."""
    run_service("agent-teardown", Config, run)


if __name__ == "__main__":
    main()
