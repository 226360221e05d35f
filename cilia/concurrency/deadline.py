"""Tracks the deadline of the request being served: the time at which its caller times out.

After that, the caller may have sent the opposite request to another replica. A request that was
delayed by a stall of this process, the bus or etcd must therefore write nothing more. The etcd
client checks the deadline just before it sends.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf

from cilia.errors import Unavailable

_deadline: ContextVar[float] = ContextVar("deadline", default=inf)


class TooLate(Unavailable):
    """Whoever asked has given up."""

    def __init__(self) -> None:
        super().__init__("the component", "the request timed out in its queue")


@contextmanager
def until(deadline: float) -> Iterator[None]:
    """Have the block, and the tasks that it starts, end in time.

    Args:
        deadline: Seconds on the running loop's clock, which goes on while the process is stopped.
    """
    token = _deadline.set(deadline)
    try:
        yield
    finally:
        _deadline.reset(token)


def current_deadline() -> float:
    """Return the deadline of what is being done; infinity where nobody waits for it."""
    return _deadline.get()


def seconds_left() -> float:
    """Return the time until the deadline; below 0 after it."""
    return _deadline.get() - asyncio.get_running_loop().time()


def require_time() -> None:
    """Let go on what somebody still waits for.

    Raises:
        TooLate: Nobody does.
    """
    if seconds_left() <= 0:
        raise TooLate
