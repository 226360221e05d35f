"""Restores endpoints at startup by reconciling the records on disk with the kernel's state."""

import logging

from cilia.runtime.net.netns import NoNetworkNamespace, boot_id
from services.agent.base.address import ip_to_int
from services.agent.base.errors import AgentError, UnknownBlock
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.parts import LifecycleDeps
from services.agent.core.endpoint.stages import RestoreAction, choose_restore_action, host_interface
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)


async def restore(parts: LifecycleDeps, lifecycle: EndpointLifecycle) -> None:
    """Keep intact endpoints, and recreate missing links.

    Remove map entries that have no record, and endpoints from before a reboot.
    """
    for endpoint in parts.records.lost:
        log.error("removing endpoint %d: all its state files are corrupt", endpoint)
        await parts.links.disconnect(host_interface(endpoint))
    stale = set(parts.table.entries)
    for pod in parts.endpoints:
        try:
            parts.pool.claim(pod.addresses)
        except UnknownBlock as error:
            log.debug("%s", error)
        connected = await _ensure_connected(pod, parts, lifecycle)
        if connected is None:
            await lifecycle.disconnect(pod)
        elif connected.identity:
            stale.difference_update(connected.address_ints)
            if _was_being_relabelled(connected, parts):
                parts.holds.resume(connected)
            lifecycle.add_to_maps(connected)
    for address in stale:
        parts.table.remove(address)
    for released in parts.pool.recently_released():  # the previous agent may have ended before its sweep
        parts.purge_flows(ip_to_int(released))


def _was_being_relabelled(pod: Pod, parts: LifecycleDeps) -> bool:
    """Return True if the kernel has another identity for a pod than its record."""
    entries = filter(None, map(parts.table.entries.get, pod.address_ints))
    return any(entry.identity != pod.identity for entry in entries)


async def _ensure_connected(pod: Pod, parts: LifecycleDeps, lifecycle: EndpointLifecycle) -> Pod | None:
    """Return a recorded pod, recreating its link if needed; None if it must be removed."""
    match choose_restore_action(pod, await parts.links.ifindex(pod.host_interface), boot_id()):
        case RestoreAction.KEEP:
            return pod
        case RestoreAction.DISCONNECT:
            return None
        case RestoreAction.CONNECT:
            try:
                pod = await lifecycle.create_link(pod)
            except (AgentError, NoNetworkNamespace) as error:
                log.warning("failed to restore endpoint %s, removing it: %s", pod.full_name, error)
                return None
            lifecycle.save_record(pod)
            return pod
