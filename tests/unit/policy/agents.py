"""Fake agents and components that give scripted responses on an in-memory bus."""

from collections.abc import Callable
from typing import TypeVar

import msgspec
from nats.aio.msg import Msg

from cilia.contracts.messages import Message, Problem, Reply
from tests.fakes.bus import FakeBus

R = TypeVar("R", bound=Message)


async def answer(bus: FakeBus, subject: str, kind: type[R], reply: Callable[[R], Message | Problem]) -> None:
    """Answer calls of a subject."""

    async def deliver(message: Msg) -> None:
        found = reply(msgspec.json.decode(message.data, type=kind))
        whole: Reply[Message] = Reply(problem=found) if isinstance(found, Problem) else Reply(ok=found)
        await bus.publish(message.reply, msgspec.json.encode(whole))

    await bus.subscribe(subject, deliver)
