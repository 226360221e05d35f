"""Base classes of the requests, replies and events on NATS, and the common responses.

Messages are JSON. Missing fields take their default. Unknown fields are ignored, and a reply names
those of its request.
"""

from enum import StrEnum
from typing import Annotated, Generic, TypeVar

from msgspec import Meta, Struct

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.principals import ANONYMOUS

T = TypeVar("T")

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
"""A bounded number from an untrusted sender. JSON itself allows numbers of any size."""
Count = Annotated[int, Meta(ge=0, le=1 << 48)]
"""A number from an untrusted sender, small enough to be summed over all nodes."""


class Message(Struct, frozen=True):
    """A message in JSON; fields may be added with a default, never renamed."""


class SignedMessage(Message, frozen=True):
    """A request made in the name of a node or a user.

    The name is the last token of the subject, so that NATS permissions prevent impersonation.
    """

    @property
    def signer(self) -> str:
        """Name of the caller."""
        raise NotImplementedError


class NodeMessage(SignedMessage, frozen=True):
    """A request that a node makes about itself, or that an admin makes on its behalf."""

    @property
    def signer(self) -> NodeName:
        """The node's name: the field ``node``, unless a subclass overrides this."""
        return self.node  # type: ignore[attr-defined, no-any-return]


class AuthoredMessage(SignedMessage, frozen=True):
    """A change that a user makes. The user is recorded as its author."""

    @property
    def signer(self) -> str:
        """The user's name: the field ``author``."""
        return self.author or ANONYMOUS  # type: ignore[attr-defined]


class ProblemCode(StrEnum):
    """Reason for which a request was refused."""

    INVALID = "invalid"
    """The request is invalid, so retrying it will fail again."""
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    """The object belongs to another owner, or its state is not the expected one."""
    EXHAUSTED = "exhausted"
    """A limit is reached. Capacity must be freed first."""
    BUSY = "busy"
    """Too many requests are in progress. A retry may succeed."""
    FORBIDDEN = "forbidden"
    """The caller is not permitted to make this request."""
    UNAVAILABLE = "unavailable"
    """A dependency of the component does not respond."""
    INTERNAL = "internal"
    """A bug. The component's log has the traceback."""


class Problem(Message, frozen=True):
    """Error response: the reason, and the offending field and value if there is one."""

    code: ProblemCode
    message: str
    field: str = ""
    value: str = ""


class Reply(Message, Generic[T], frozen=True, omit_defaults=True):
    """Response to a request: ``ok`` or ``problem``, never both."""

    ok: T | None = None
    problem: Problem | None = None
    ignored: tuple[str, ...] = ()
    """Paths of the request's unknown fields, such as ``filters[*].colour``."""


class Empty(Message, frozen=True):
    """A request or a response without content."""


class OwnCertificate(Message, frozen=True):
    """Response to ``certificate``, a call that every component and agent serves."""

    pem: str = ""
    """Certificate with which the process connects to the bus; empty if it has none."""
    secret_keys: tuple[str, ...] = ()
    """Public IDs of the keys with which the process can decrypt stored secrets."""


class Revised(Message, frozen=True):
    """Response to a change: the revision at which it takes effect."""

    revision: Revision
