"""Tracks which values an object, such as a policy, may have during a simulation.

Several values are possible while requests are concurrent, or after a request has timed out. A
request that timed out may or may not have taken effect. However, it must not take effect after a
later request has succeeded. The simulation keeps one such record, a *register*, for each object.
"""

from dataclasses import dataclass, field
from itertools import count
from typing import Final, Generic, Self, TypeVar

V = TypeVar("V")

NEVER: Final = 1 << 62


@dataclass(eq=False, slots=True)
class Request(Generic[V]):
    """A request for a value, and what is known of it."""

    value: V
    began: int
    ended: int = NEVER
    """Step at which its caller was answered, or gave up."""
    revision: int = 0
    """Revision at which it is stored; 0: not known."""
    is_refused: bool = False
    is_in_force: bool = False
    """The caller received confirmation that all nodes have applied the value."""


@dataclass(slots=True)
class Register(Generic[V]):
    """The requests for one object, oldest first.

    Attributes:
        stored_first: The values that may have been stored before the first request.
        forced_first: The values that nodes may have enforced before the first request.
    """

    stored_first: list[V]
    forced_first: list[V]
    requests: list[Request[V]] = field(default_factory=list)
    _steps: "count[int]" = field(default_factory=lambda: count(1))

    @classmethod
    def of(cls, value: V) -> Self:
        """Return a register whose value is stored, and applied on all nodes."""
        return cls([value], [value])

    def restored(self, then: list[V]) -> "Register[V]":
        """Return the register after the restore of a backup that held one of the values
        ``then``.
        """
        return Register(then, self.in_force() + then)

    def begin(self, value: V) -> Request[V]:
        """Record the start of a request."""
        request = Request(value, next(self._steps))
        self.requests.append(request)
        return request

    def accept(self, request: Request[V], revision: int) -> None:
        """Note that a request is stored."""
        request.revision = revision
        request.ended = min(request.ended, next(self._steps))

    def follow(self, request: Request[V]) -> None:
        """Record a success at a server that handles requests in order and returns no revision."""
        self.accept(request, next(self._steps))

    def refuse(self, request: Request[V]) -> None:
        """Note that a request has changed nothing."""
        request.is_refused, request.ended = True, next(self._steps)

    def give_up(self, request: Request[V]) -> None:
        """Record that a request ended with an unknown outcome."""
        request.ended = next(self._steps)

    def hold(self, request: Request[V]) -> None:
        """Record that all nodes have acknowledged a request."""
        request.is_in_force = True

    def stored(self) -> list[V]:
        """Return the values of which one must be stored now."""
        return self._since([each for each in self.requests if each.revision], self.stored_first)

    def in_force(self) -> list[V]:
        """Return the values that some node may be enforcing now."""
        return self._since([each for each in self.requests if each.is_in_force], self.forced_first)

    def _since(self, settled: list[Request[V]], first: list[V]) -> list[V]:
        """Return the newest value of ``settled``, and the values that may have replaced it."""
        last = max(settled, key=lambda each: each.revision, default=None)
        if last is None:
            return [*first, *(each.value for each in self.requests if not each.is_refused)]
        later = [
            each.value
            for each in self.requests
            if each is not last
            and not each.is_refused
            and each.ended > last.began
            and not 0 < each.revision < last.revision
        ]
        return [last.value, *later]
