"""The base of requests, replies and events on the bus, and what all services answer with.

Messages are JSON: unknown fields are ignored, missing ones take their default.
"""

from enum import StrEnum
from typing import Annotated, Generic, TypeVar

from msgspec import Meta, Struct

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.principals import ANONYMOUS

T = TypeVar("T")

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
"""Number from somebody who isn't trusted: JSON's may have any size."""
Count = Annotated[int, Meta(ge=0, le=1 << 48)]
"""Likewise, and that of all nodes may be added up."""


class Message(Struct, frozen=True):
    """A message in JSON; fields may be added with a default, never renamed."""


class SignedMessage(Message, frozen=True):
    """A request in somebody's name: the last token of its subject, so that the bus lets nobody ask
    in another's.
    """

    @property
    def signer(self) -> str:
        """Name of whoever asks."""
        raise NotImplementedError


class NodeMessage(SignedMessage, frozen=True):
    """A request that a node makes about itself, or an admin in its stead."""

    @property
    def signer(self) -> NodeName:
        """The node: its field ``node``, unless it says otherwise."""
        return self.node  # type: ignore[attr-defined, no-any-return]


class AuthoredMessage(SignedMessage, frozen=True):
    """A change that a person makes, and that bears his name from then on."""

    @property
    def signer(self) -> str:
        """The person: its field ``author``."""
        return self.author or ANONYMOUS  # type: ignore[attr-defined]


class ProblemCode(StrEnum):
    """Reason for which a request was refused."""

    INVALID = "invalid"
    """The request makes no sense; the same will be refused again."""
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    """Somebody else has it, or holds another state of it."""
    EXHAUSTED = "exhausted"
    """A limit is reached; room must be made first."""
    BUSY = "busy"
    """Too much is under way; the same may succeed later."""
    FORBIDDEN = "forbidden"
    """Whoever asks may not ask this."""
    UNAVAILABLE = "unavailable"
    """Something that the service needs doesn't answer."""
    INTERNAL = "internal"
    """A bug; the service's log has the traceback."""


class Problem(Message, frozen=True):
    """Refusal of a request: its reason, and the field and value that are to blame, if one is."""

    code: ProblemCode
    message: str
    field: str = ""
    value: str = ""


class Reply(Message, Generic[T], frozen=True, omit_defaults=True):
    """Answer to a request: ``ok`` or ``problem``, never both."""

    ok: T | None = None
    problem: Problem | None = None


class Empty(Message, frozen=True):
    """A request or an answer without content."""


class OwnCertificate(Message, frozen=True):
    """Answer to ``certificate``, which all services and agents are asked."""

    pem: str = ""
    """Certificate by which it connects to the bus; empty: it has none."""


class Revised(Message, frozen=True):
    """Answer to a change: it holds from this revision on."""

    revision: Revision
