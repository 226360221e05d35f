"""Receives the messages in which agents confirm the policy revision that they enforce.

Every replica of the policy component receives them.
"""

import asyncio
import logging
from collections.abc import Callable

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.realisation import Acknowledgement
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.policy.realisation.ledger import RealisationLedger

log = logging.getLogger(__name__)


async def receive_acknowledgements(
    bus: Bus, ledger: RealisationLedger, learn_capacity: Callable[[NodeName, int], None], progressed: Broadcast
) -> None:
    """Record the agents' enforced revisions and policy map capacities until cancelled."""
    decoder, time_slice = msgspec.json.Decoder(Acknowledgement), TimeSlice(is_short=True)

    async def deliver(message: Msg) -> None:
        try:
            acknowledgement = decoder.decode(message.data)
            if message.subject != bus.subjects.ack(acknowledgement.node):
                log.warning(
                    "ignoring a policy acknowledgement on NATS subject %s, because it names another node, %r",
                    message.subject,
                    acknowledgement.node,
                )
                return
            ledger.acknowledge(acknowledgement)
        except (msgspec.DecodeError, OverflowError) as error:
            log.warning("ignoring an invalid policy acknowledgement on NATS subject %s: %s", message.subject, error)
            return
        learn_capacity(acknowledgement.node, acknowledgement.capacity)
        progressed.notify()
        await time_slice.maybe_yield()  # queued messages are delivered without a pause

    async with bus.subscribed(bus.subjects.ack(), deliver):
        await asyncio.Event().wait()
