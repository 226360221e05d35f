"""Finds the local pod that had an ID, a device or an address at the time of an event. No I/O.

Events wait in the ring buffer and in a queue, so their pod may already be deleted or replaced.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final, Literal

from cilia.kernel.datapath.clock import ktime_ns
from services.agent.core.endpoint.store import Endpoints, Pod

KEEP_NS: Final = 120_000_000_000
"""Minimum time for which a deleted pod is remembered."""

_Key = tuple[Literal["id", "device", "address"], int]


@dataclass(slots=True, eq=False)
class _PodLifetime:
    pod: Pod
    keys: set[_Key]
    since: float
    until: float = inf


class LocalPods:
    """The node's current and recently deleted pods. Times are in ns of CLOCK_MONOTONIC.

    Attributes:
        version: Changes with every change of a pod.
    """

    def __init__(self, endpoints: Endpoints, clock: Callable[[], int] = ktime_ns) -> None:
        self._clock = clock
        self._lives: dict[_Key, list[_PodLifetime]] = {}
        self._ended: deque[_PodLifetime] = deque()
        self.version = 0
        for pod in endpoints:
            self._update(_PodLifetime(pod, set(), -inf), pod)
        endpoints.changing.subscribe(self._on_pod_change)

    def with_id(self, endpoint: int, time_ns: int) -> Pod | None:
        """Return the pod that an endpoint ID meant at a time."""
        life = self._find_lifetime(("id", endpoint), time_ns)
        return life.pod if life else None

    def by_device(self, ifindex: int, time_ns: int) -> Pod | None:
        """Return the pod that a device belonged to at a time."""
        life = self._find_lifetime(("device", ifindex), time_ns)
        return life.pod if life else None

    def at(self, address: int, time_ns: int) -> Pod | None:
        """Return the pod that had an address at a time."""
        life = self._find_lifetime(("address", address), time_ns)
        return life.pod if life and time_ns <= life.until else None

    def changed_ns(self, address: int) -> float:
        """Return the time at which a local pod last got or released an address."""
        if not (lives := self._lives.get(("address", address))):
            return -inf
        return lives[-1].since if lives[-1].until == inf else lives[-1].until

    def _find_lifetime(self, key: _Key, time_ns: int) -> _PodLifetime | None:
        for life in reversed(self._lives.get(key, ())):
            if life.since <= time_ns:
                return life
        return None

    def _on_pod_change(self, before: Pod | None, pod: Pod) -> None:
        now = self._clock()
        known = self._find_lifetime(("id", pod.id), now) if before else None
        if known or not pod.disconnecting:
            self._update(known or _PodLifetime(pod, set(), now), pod)
        while self._ended and now - self._ended[0].until > KEEP_NS:
            life = self._ended.popleft()
            for key in life.keys:
                self._lives[key].remove(life)
                if not self._lives[key]:
                    del self._lives[key]

    def _update(self, life: _PodLifetime, pod: Pod) -> None:
        keys: list[_Key] = [("id", pod.id), ("device", pod.ifindex), *(("address", each) for each in pod.address_ints)]
        for key in keys:
            if key[1] and key not in life.keys:
                life.keys.add(key)
                self._lives.setdefault(key, []).append(life)
        life.pod = pod
        if pod.disconnecting and life.until == inf:
            life.until = self._clock()
            self._ended.append(life)
        self.version += 1
