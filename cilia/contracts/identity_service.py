"""Calls of the identity service: numbers for label sets and prefixes, and endpoints' rows."""

from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.messages import Message, NodeMessage
from cilia.contracts.tables import Endpoint


class AllocateIdentity(Message, frozen=True):
    """``identity.allocate``: get the identity of a label set, and a reference to it that stays
    until ``identity.release``.
    """

    labels: tuple[str, ...]
    holder: str


class Allocated(Message, frozen=True):
    """Answer to ``identity.allocate``."""

    identity: Identity
    revision: Revision
    """Revision at which the identity and its reference exist."""


class AllocatePrefixes(Message, frozen=True):
    """``identity.prefixes``: have identities for prefixes that a policy is about to name.

    Idempotent. Answered by :class:`~.messages.Revised`: the revision at which all of them exist.
    One that no policy comes to name is collected as any unused identity is.
    """

    prefixes: tuple[str, ...]


class ReleaseIdentity(Message, frozen=True):
    """``identity.release``: give one holder's reference up."""

    identity: Identity
    holder: str


class PublishEndpoint(NodeMessage, frozen=True):
    """``identity.publish``: write an endpoint's row, and allocate the identity that it gets.

    The identity in the request's row is ignored. Answered by not_found unless the node's membership
    is still ``incarnation``: a node that was removed owns none of the addresses that it had.
    """

    endpoint: Endpoint
    labels: tuple[str, ...]
    incarnation: Incarnation

    @property
    def signer(self) -> NodeName:
        """The endpoint's node."""
        return self.endpoint.node


class Published(Message, frozen=True):
    """Answer to ``identity.publish``: the row as written."""

    endpoint: Endpoint
    revision: Revision


class LocatePods(Message, frozen=True):
    """``identity.locate``: tell which pods have addresses now."""

    addresses: tuple[str, ...]


class PodsLocated(Message, frozen=True):
    """Answer to ``identity.locate``: a row for each pod that has one of the addresses."""

    endpoints: tuple[Endpoint, ...]
    labels: dict[Identity, tuple[str, ...]] = {}
    """Labels of their identities, as flows carry them."""


class CheckOwners(Message, frozen=True):
    """``identity.owners``: tell which addresses have another owner than the caller believes."""

    owners: tuple[tuple[str, int], ...]
    """Address -> number of its owner (:func:`~.tables.owner_number`); 0: the caller knows none."""
    at_least: Revision
    """Revision that the answer must have heard of."""


class OwnersChanged(Message, frozen=True):
    """Answer to ``identity.owners``: address -> number, where another has it now, or nobody."""

    owners: tuple[tuple[str, int], ...]


class WithdrawEndpoint(NodeMessage, frozen=True):
    """``identity.withdraw``: remove an endpoint's row, and its reference to the identity.

    Idempotent.
    """

    node: NodeName
    id: EndpointId
