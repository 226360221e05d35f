"""Defines :class:`Call`, the declaration of one request that a component or an agent serves.

Each call is declared after its messages. Handlers, callers, NATS permissions and
docs/reference/calls.md all use that declaration. The call's purpose is the docstring below it, or
else that of its request.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any, Final, Generic, TypeVar

from cilia.contracts.messages import Message
from cilia.contracts.principals import ELECTED, Role

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", covariant=True)
T = TypeVar("T")

ADMINS: Final = frozenset({Role.ADMIN})
OBSERVERS: Final = frozenset({Role.OBSERVER})
AGENTS: Final = frozenset({Role.AGENT})
DOCKER: Final = frozenset({Role.DOCKER})
KUBERNETES: Final = frozenset({Role.KUBERNETES})
COMPONENTS: Final = frozenset(ELECTED)


@dataclass(frozen=True)
class Call(Generic[Q, R]):
    """A call, with the types of its request and reply.

    Attributes:
        component: The role that serves the call. ``*`` means every component and agent.
        request: If it is a :class:`~.messages.SignedMessage`, the subject ends with the signer.
        callers: Roles that may make the call, besides those with a wildcard in :mod:`.permissions`.
    """

    component: str
    name: str
    request: type[Q]
    reply: type[R]
    callers: frozenset[Role] = frozenset()

    def handled_by(self, handler: Callable[[Q], Awaitable[R]]) -> dict[str, tuple[type[Any], Any]]:
        """Return the call's entry for :data:`cilia.bus.rpc.calls.Calls`."""
        return {self.name: (self.request, handler)}

    def of(self, component: str) -> "Call[Q, R]":
        """Return the same call of the given component."""
        return replace(self, component=component)

    def decoded_as(self, reply: type[T]) -> "Call[Q, T]":
        """Return the call with another view of its reply, such as ``Empty`` to skip decoding."""
        return Call(self.component, self.name, self.request, reply, self.callers)
