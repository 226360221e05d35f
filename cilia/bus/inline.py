"""NATS subscriptions that need little memory, because an agent may have thousands of them.

nats-py creates a task and a queue (5 kB) for each subscription with a callback. These subscriptions
act as futures instead, so the task that reads the connection passes each message directly to
``set_result``.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

_UNUSED_QUEUE: Final = asyncio.Queue[Msg]()


@dataclass(frozen=True, slots=True)
class _Receiver:
    """Acts as a future that accepts any number of results."""

    set_result: Callable[[Msg], None]

    def cancelled(self) -> bool:
        return False


async def subscribe_inline(client: Client, subject: str, deliver: Callable[[Msg], None]) -> Subscription:
    """Subscribe without a task or a queue."""
    subscription = await client.subscribe(subject, future=_Receiver(deliver))
    subscription._pending_queue = _UNUSED_QUEUE
    return subscription
