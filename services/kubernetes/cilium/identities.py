"""Finds or creates the CiliumIdentity of a label set, by the rules of Cilium's own allocator.

An object's name is its number, so the API server refuses a number that is taken. Cilium tolerates
several numbers for one label set, and its operator deletes those that no CiliumEndpoint uses.
"""

import asyncio
import random
from collections.abc import Callable, Iterable
from typing import Final

from cilia.contracts.labels import CLUSTER, DEFAULT_SOURCE, NAMESPACE, Label
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.writer import Writer
from services.kubernetes.cilium.objects import CiliumIdentity, SecurityLabels

NUMBERS: Final = range(256, 1 << 16)
"""The numbers of pods in a cluster whose ID is 0."""


def cilium_labels(labels: Iterable[str], cluster: str) -> SecurityLabels:
    """Return the labels that Cilium gives a pod whose identity in Cilia has these labels."""
    own = {(f"{source}:{key}", value) for source, key, value in map(Label.parse, labels) if source == DEFAULT_SOURCE}
    return frozenset(own | {(f"{DEFAULT_SOURCE}:{CLUSTER}", cluster)})


class CiliumIdentities:
    """An index of the CiliumIdentities by their labels. Subscribe :meth:`update` to the watch.

    Args:
        deleted: Receives the number of each deleted identity.
    """

    def __init__(self, present: Reflector[CiliumIdentity], deleted: Callable[[int], None]) -> None:
        self._present, self._deleted = present, deleted
        self._labels: dict[int, SecurityLabels] = {}
        self._numbers: dict[SecurityLabels, set[int]] = {}
        self._creating = asyncio.Lock()

    def update(self, name: str) -> None:
        """Apply the change of one object."""
        if name.isdecimal():
            found = self._present.objects.get(name)
            self._put(int(name), frozenset(found.security_labels.items()) if found else None)

    def find(self, labels: SecurityLabels, preferred: int) -> int:
        """Return a number with these labels, or 0. A pod keeps the ``preferred`` one if it can."""
        numbers = self._numbers.get(labels, ())
        return preferred if preferred in numbers else min(numbers, default=0)

    async def ensure(self, api: Writer, labels: SecurityLabels) -> None:
        """Create an identity for labels that have none.

        Raises:
            Unavailable: The API server has refused, or the number was taken meanwhile.
        """
        if labels in self._numbers:
            return
        async with self._creating:  # the pods of one workload start together
            if labels not in self._numbers:
                number, body = self._choose_number(), dict(sorted(labels))
                metadata = {"name": str(number), "labels": {NAMESPACE: body.get(f"{DEFAULT_SOURCE}:{NAMESPACE}", "")}}
                await api.create(self._present.resource, {"metadata": metadata, "security-labels": body})
                self._put(number, labels)

    def _choose_number(self) -> int:
        start = random.randrange(len(NUMBERS))
        candidates = (NUMBERS[start - step] for step in range(len(NUMBERS)))
        if number := next((each for each in candidates if each not in self._labels), 0):
            return number
        raise Unavailable("Cilium's identities", f"all {len(NUMBERS):,} numbers are taken")

    def _put(self, number: int, labels: SecurityLabels | None) -> None:
        if (before := self._labels.get(number)) == labels:
            return
        if before is not None:
            del self._labels[number]
            self._numbers[before].discard(number)
            if not self._numbers[before]:
                del self._numbers[before]
            self._deleted(number)
        if labels is not None:
            self._labels[number] = labels
            self._numbers.setdefault(labels, set()).add(number)
