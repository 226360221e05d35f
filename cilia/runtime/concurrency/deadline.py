"""Keeps a request from writing to etcd after its caller has timed out.

A stall of this process, NATS or etcd can delay a request. By then, the caller may have sent the
opposite request to another replica, and a late write would undo that. The etcd client therefore
checks the current request's deadline just before it sends.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf

from cilia.runtime.errors import Unavailable

_deadline: ContextVar[float] = ContextVar("deadline", default=inf)


class DeadlineExceeded(Unavailable):
    """The caller of the current request has already timed out."""

    def __init__(self) -> None:
        super().__init__("the component", "the request timed out while it waited to be processed")


@contextmanager
def use_deadline(deadline: float) -> Iterator[None]:
    """Set the deadline for the block and for the tasks that it starts.

    Args:
        deadline: Time on the event loop's clock, which keeps running while the process is stopped.
    """
    token = _deadline.set(deadline)
    try:
        yield
    finally:
        _deadline.reset(token)


def current_deadline() -> float:
    """Return the deadline of the current request; infinity if there is none."""
    return _deadline.get()


def seconds_left() -> float:
    """Return the seconds until the deadline; negative if it has passed."""
    return _deadline.get() - asyncio.get_running_loop().time()


def check_deadline() -> None:
    """Check that the caller of the current request is still waiting.

    Raises:
        DeadlineExceeded: The deadline has passed.
    """
    if seconds_left() <= 0:
        raise DeadlineExceeded
