"""Maintains cilia_socket_pods, the pods that use socket-level load balancing.

A pod that is not in the map has its traffic load-balanced per packet, on its veth device.
"""

import logging
from collections.abc import Iterable

from cilia.abi import maps
from cilia.abi.structs import SocketPod
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import pack_ip, parse_packed
from services.agent.base.datapath.drift.loop import differences
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)


class SocketPods:
    """Keeps the map in line with ``pods``, which is iterated again for each check."""

    def __init__(self, objects: LoadedObject, pods: Iterable[Pod]) -> None:
        self._map, self._pods = objects.map(maps.SOCKET_PODS), pods
        self._written = dict(self._map.items())
        self._write_all()

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    def on_pod_change(self, _before: Pod | None, pod: Pod) -> None:
        """Write a pod that has changed."""
        self._write(pod.netns_cookie, _entry_of(pod))

    async def check_drift(self) -> list[Drift]:
        """Repair the map, and return the changes that another program had made."""
        found = dict(self._map.items())
        wrong = [
            f"the entry of network namespace {cookie} had been modified" for cookie in differences(found, self._written)
        ]
        self._written = found
        self._write_all()
        return [summarise_drift("pods of sockets", wrong, len(wrong))]

    def _write_all(self) -> None:
        wanted = {pod.netns_cookie: entry for pod in self._pods if (entry := _entry_of(pod))}
        for cookie in differences(self._written, wanted):
            self._write(cookie, wanted.get(cookie))

    def _write(self, cookie: int, entry: SocketPod | None) -> None:
        try:
            if entry is None:
                self._map.delete(cookie)
                self._written.pop(cookie, None)
            else:
                self._map.update(cookie, entry)
                self._written[cookie] = entry
        except MapError as error:
            log.warning("failed to update a pod's socket load-balancing entry: %s", error)


def _entry_of(pod: Pod) -> SocketPod | None:
    if pod.disconnecting or not pod.netns_cookie or not pod.ifindex:
        return None
    return SocketPod(*(parse_packed(address) if address else pack_ip(0) for address in pod.addresses))
