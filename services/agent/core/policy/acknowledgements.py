"""Publishes an acknowledgement for each batch of policy changes that this node has activated."""

import logging
import time
from collections.abc import Callable, Collection, Mapping

import msgspec

from cilia.bus import Bus
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.shared_sets import is_shared_set
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.errors import Unavailable

log = logging.getLogger(__name__)


class Acknowledgements:
    """Publishes acknowledgements. The next one for the same identity supersedes a lost one.

    Args:
        count_endpoints: Returns the number of local endpoints with any of some identities.
        capacity: Maximum number of entries in the node's policy map.
        condense: Returns the sequences that stand for the enforced ones in a message.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        count_endpoints: Callable[[Collection[Identity]], int],
        capacity: int,
        condense: Callable[[Mapping[Identity, Revision]], dict[Identity, Revision]] = dict,
    ) -> None:
        self._bus = bus
        self._node = node
        self._count_endpoints = count_endpoints
        self._capacity = capacity
        self._condense = condense
        self.realised = Signal[Mapping[Identity, Revision]]()

    async def publish(self, sequences: Mapping[Identity, Revision]) -> None:
        """Publish the policy sequence that is now enforced for each identity."""
        if subjects := {each: sequence for each, sequence in sequences.items() if not is_shared_set(each)}:
            self.realised.emit(subjects)
        news = self._condense(sequences)
        if not self._bus.connected:
            return
        concerned = self._count_endpoints(sequences)
        message = Acknowledgement(self._node, news, concerned, time.time_ns(), self._capacity)
        try:
            await self._bus.publish(self._bus.subjects.ack(self._node), msgspec.json.encode(message))
        except Unavailable as error:
            log.debug("failed to publish a policy acknowledgement: %s", error)
