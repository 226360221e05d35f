"""Finds a reachable server among several, without waiting for the timeouts of dead addresses."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.net.causes import describe_failure

T = TypeVar("T")

HEAD_START_SECONDS: Final = 0.2
"""Time after which the next address is tried as well (RFC 8305, section 5)."""


async def dial_first(
    addresses: Sequence[str], connect: Callable[[str], Awaitable[T]], close: Callable[[T], None]
) -> tuple[str, T]:
    """Try the addresses in order. Return the first that accepts, with its connection.

    Args:
        connect: Opens a connection, within its own timeout.
        close: Closes a surplus connection.

    Raises:
        ConnectionError: No address accepted. The message has the reason for each.
    """
    untried, reasons = list(addresses), []
    attempts: dict[asyncio.Future[T], str] = {}
    try:
        while untried or attempts:
            if untried:
                address = untried.pop(0)
                attempts[asyncio.ensure_future(connect(address))] = address
            seconds = HEAD_START_SECONDS if untried else None
            done, _ = await asyncio.wait(attempts, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                address = attempts.pop(attempt)
                try:
                    return address, attempt.result()
                except OSError as error:
                    reasons.append(f"{address}: {describe_failure(error)}")
        raise ConnectionError("; ".join(sorted(reasons)))
    finally:
        await cancel_all(*attempts)
        for attempt in attempts:
            if not attempt.cancelled() and attempt.exception() is None:
                close(attempt.result())
