"""State machine that decides when the node registers with the ipam component, and when it sends
heartbeats. No I/O.

::

                   register: accepted
    +----------+ ----------------------> +----------+ --- heartbeat, three per stale timeout
    | outside  |                         | member   | --- timeout or error: recorded; still a member
    +----------+ <---------------------- +----------+
      |     ^        heartbeat: not_found (the node was removed, with its blocks and rows)
      +-----+
    register: rejected or timed out; retried with backoff, which resets when the bus reconnects
"""

import random
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.reports import BUILD
from cilia.contracts.ids import Incarnation
from cilia.contracts.ipam import Heartbeat, Registered, RegisterNode
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Refused, Unavailable

NOT_YET: Final = "not registered yet"
FIRST_BACKOFF_SECONDS: Final = 0.2
MAX_BACKOFF_SECONDS: Final = 10.0
HEARTBEATS_PER_TIMEOUT: Final = 3
"""Number of heartbeats per stale timeout."""
MIN_RESPONSE_SECONDS: Final = 1.0
ATTEMPTS: Final = 3
"""Attempts per heartbeat, because the ipam replica that receives one may be failing over."""


class Action(Enum):
    """Next step of the node."""

    REGISTER = auto()
    HEARTBEAT = auto()
    AWAIT_BUS = auto()
    """Wait for the bus to reconnect. That is signalled immediately, so no backoff is needed."""


class Membership:
    """State of the node's registration.

    Args:
        own: The registration request, with the node's previous incarnation.
        uniform: Returns a random number between its two arguments.
    """

    def __init__(self, own: RegisterNode, uniform: Callable[[float, float], float] = random.uniform) -> None:
        self.own = own
        self.answer: Registered | None = None
        """The response to the current registration; None if the node is not registered."""
        self.last_error = NOT_YET
        self._uniform = uniform
        self._backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, uniform)
        self._has_failed = False
        self._is_due = False
        self._tries = 0

    @property
    def heartbeat(self) -> Heartbeat:
        """The heartbeat message. It is valid only while the node is registered."""
        return Heartbeat(self.own.name, self.own.incarnation, BUILD)

    @property
    def timeout_seconds(self) -> float:
        """Timeout of one heartbeat attempt."""
        return max(MIN_RESPONSE_SECONDS, self._heartbeat_seconds / ATTEMPTS / 2)

    def next_action(self, *, is_connected: bool) -> Action:
        """Return what to do next, after :meth:`delay_seconds`.

        Args:
            is_connected: Whether the agent is connected to the bus.
        """
        if self.answer is not None:
            return Action.HEARTBEAT
        return Action.AWAIT_BUS if self._has_failed and not is_connected else Action.REGISTER

    def delay_seconds(self) -> float:
        """Return how long to pause before a registration or a heartbeat."""
        if self.answer is not None:
            if self._is_due:
                return 0.0
            share = ATTEMPTS if self._tries else 1
            return self._heartbeat_seconds / share * self._uniform(0.8, 1.0)
        return self._backoff.next_seconds() if self._has_failed else 0.0

    def jitter_seconds(self) -> float:
        """Return a random delay that spreads the heartbeats of all nodes after a reconnect."""
        return self._uniform(0.0, self._heartbeat_seconds / ATTEMPTS) if self.answer is not None else 0.0

    def on_reconnect(self) -> None:
        """Reset the backoff after the bus has reconnected."""
        self._backoff.reset()

    def on_registered(self, answer: Registered) -> None:
        """Note that the node is a member."""
        self.answer = answer
        self.own = replace(self.own, incarnation=answer.incarnation)
        self.last_error = ""
        self._has_failed = False
        self._is_due = True
        self._backoff.reset()

    def on_register_failed(self, error: Refused | Unavailable) -> bool:
        """Record a failed registration. Return True if the error differs from the previous one."""
        is_news = str(error) != self.last_error
        self.last_error = str(error)
        self._has_failed = True
        return is_news

    def describe(self, labels: tuple[str, ...], assigned: tuple[str, ...], in_kubernetes: str = "") -> bool:
        """Set the node's labels and assigned blocks. Return True if the registration changed."""
        before, self.own = self.own, replace(self.own, labels=labels, assigned=assigned, in_kubernetes=in_kubernetes)
        return self.own != before

    def on_heartbeat_ok(self) -> None:
        """Record a successful heartbeat."""
        self.last_error = ""
        self._is_due = False
        self._tries = 0

    def on_heartbeat_failed(self, error: Refused | Unavailable) -> bool:
        """Record a failed heartbeat. Return True if the node has been removed.

        Other errors are reported only after all attempts of a heartbeat have failed.
        """
        self._is_due = False
        if isinstance(error, Refused) and error.problem.code is ProblemCode.NOT_FOUND:
            self.on_removed()
            return True
        self._tries = (self._tries + 1) % ATTEMPTS
        if not self._tries:
            self.last_error = str(error)
        return False

    def on_removed(self) -> None:
        """Record that the node is no longer registered."""
        self.answer = None

    @property
    def incarnation(self) -> Incarnation:
        """ID of the node's latest registration; 0 if it has never registered."""
        return self.own.incarnation

    @property
    def _heartbeat_seconds(self) -> float:
        return self.answer.stale_seconds / HEARTBEATS_PER_TIMEOUT if self.answer is not None else 0.0
