"""API of the identity component, which allocates identities and publishes endpoints.

Identities are allocated for label sets and for CIDR prefixes.
"""

from typing import Final

from cilia.contracts.calls import AGENTS, COMPONENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.messages import Message, NodeMessage, Revised
from cilia.contracts.node_addresses import CriterionKind
from cilia.contracts.tables import Endpoint

LOCATED_SECONDS: Final = 30.0
"""Time for which an agent caches a response to ``identity.locate``."""


class AllocateIdentity(Message, frozen=True):
    """``identity.allocate``: get the identity of a label set and take a reference to it. The
    reference lasts until ``identity.release``.
    """

    labels: tuple[str, ...]
    holder: str


class Allocated(Message, frozen=True):
    """Response to ``identity.allocate``."""

    identity: Identity
    revision: Revision
    """Revision at which the identity and its reference exist."""


class AllocatePrefixes(Message, frozen=True):
    """``identity.prefixes``: allocate identities for prefixes that a policy is about to use.

    Idempotent. The response is :class:`~.messages.Revised`, with the revision at which all the
    identities exist. If no policy uses a prefix after all, its identity is garbage-collected like
    any other unused identity.
    """

    prefixes: tuple[str, ...]
    node_criteria: tuple[tuple[CriterionKind, str], ...] = ()
    """Criteria by which the policy distinguishes nodes. The response waits for their labels."""
    pod_criteria: tuple[str, ...] = ()
    """Label keys and networks by which the change tells pods apart (:mod:`~.pod_criteria`). The
    response does not wait for the pods' new identities.
    """


class ReleaseIdentity(Message, frozen=True):
    """``identity.release``: release one holder's reference to an identity."""

    identity: Identity
    holder: str


class PublishEndpoint(NodeMessage, frozen=True):
    """``identity.publish``: allocate an endpoint's identity and write its row.

    The identity in the request's row is the one that these labels had so far, or 0. It is used only
    after etcd has lost data. Fails with ``not_found`` unless ``incarnation`` is the node's current
    registration, because a removed node has lost its addresses.
    """

    endpoint: Endpoint
    labels: tuple[str, ...]
    incarnation: Incarnation
    identity_labels: tuple[str, ...] = ()
    """The labels of the identity in the row, as :class:`Published` gave them; empty if unknown."""

    @property
    def signer(self) -> NodeName:
        """The endpoint's node."""
        return self.endpoint.node


class Published(Message, frozen=True):
    """Response to ``identity.publish``: the row as written."""

    endpoint: Endpoint
    revision: Revision
    displaced_by: tuple[str, ...] = ()
    """In a recovery, the other labels that etcd has for the identity in the request, if any."""
    ignored_labels: tuple[str, ...] = ()
    """The labels of the request that the label filter keeps out of the identity."""
    identity_labels: tuple[str, ...] = ()
    """The labels of the identity, without those of named ports."""


class RepublishEndpoints(NodeMessage, frozen=True):
    """``identity.republish``: write the rows of running pods, after etcd has lost data.

    Fails with ``busy`` while many other nodes do that.
    """

    node: NodeName
    incarnation: Incarnation
    endpoints: tuple[tuple[Endpoint, tuple[str, ...]], ...]
    """Each row with the pod's labels."""


class Republished(Message, frozen=True):
    """Response to ``identity.republish``."""

    written: tuple[EndpointId, ...] = ()
    """The endpoints that have kept their identities. Each other one needs ``identity.publish``."""


class EndpointSearch(Message, frozen=True):
    """Selects endpoints of one namespace, in the local and the remote clusters."""

    namespace: str
    prefix: str = ""
    """Beginning of the name of the pod or of its owner."""
    after: tuple[str, int] = ("", 0)
    """Node and ID of the last endpoint of the previous page."""

    def matches(self, row: Endpoint) -> bool:
        """Return True if the search selects an endpoint."""
        is_named = row.name.startswith(self.prefix) or row.owner.partition("/")[2].startswith(self.prefix)
        return is_named and row.namespace == self.namespace and (row.node, row.id) > self.after


class LocatePods(Message, frozen=True):
    """``identity.locate``: look up the pods that currently have the given addresses."""

    addresses: tuple[str, ...]
    search: EndpointSearch | None = None
    """Looks pods up by name instead. ``addresses`` must then be empty."""


class PreviousPod(Message, frozen=True):
    """A pod that had an address until recently. Its times are in seconds before the response."""

    address: str
    endpoint: Endpoint
    began_seconds: float | None
    """When the pod got the address; None if that was before the responding replica started."""
    ended_seconds: float


class PodsLocated(Message, frozen=True):
    """Response to ``identity.locate``: a row for each pod that has one of the addresses."""

    endpoints: tuple[Endpoint, ...]
    labels: dict[Identity, tuple[str, ...]] = {}
    """Labels of the endpoints' identities, in the form that flows carry."""
    ages: dict[str, float] = {}
    """Address -> seconds since its current pod got it, unless the pod is older than the replica."""
    previous: tuple[PreviousPod, ...] = ()
    """The earlier pods of each address, oldest first."""
    total: int | None = None
    """Number of all endpoints, in response to a search. None means that the caller must read the
    table, because too many endpoints match.
    """
    has_more: bool = False
    """The search has another page."""


class PodsChanged(Message, frozen=True):
    """Announcement that earlier responses to ``identity.locate`` are out of date."""

    addresses: tuple[str, ...]
    everything: bool = False
    """Other addresses may have changed too."""


class CheckOwners(Message, frozen=True):
    """``identity.owners``: find the addresses that have changed pods since the caller saw them."""

    owners: tuple[tuple[str, int], ...]
    """Pairs of address and owner number (:func:`~.tables.owner_number`); 0 if unknown."""
    at_least: Revision
    """Minimum revision that the response must reflect."""


class OwnersChanged(Message, frozen=True):
    """Response to ``identity.owners``: each address that now belongs to another pod or to no pod,
    with its current owner number.
    """

    owners: tuple[tuple[str, int], ...]
    ages: dict[str, float] = {}
    """Address -> seconds for which its pod has had it at least, if the caller knew another."""


class WithdrawEndpoint(NodeMessage, frozen=True):
    """``identity.withdraw``: remove an endpoint's row, and its reference to the identity.

    Idempotent.
    """

    node: NodeName
    id: EndpointId


IDENTITY_ALLOCATE = Call("identity", "allocate", AllocateIdentity, Allocated)
IDENTITY_RELEASE = Call("identity", "release", ReleaseIdentity, Revised)
IDENTITY_PREFIXES = Call("identity", "prefixes", AllocatePrefixes, Revised, COMPONENTS)
IDENTITY_PUBLISH = Call("identity", "publish", PublishEndpoint, Published, KUBERNETES)
IDENTITY_REPUBLISH = Call("identity", "republish", RepublishEndpoints, Republished)
IDENTITY_WITHDRAW = Call("identity", "withdraw", WithdrawEndpoint, Revised, KUBERNETES)
IDENTITY_LOCATE = Call("identity", "locate", LocatePods, PodsLocated, AGENTS | OBSERVERS)
IDENTITY_OWNERS = Call("identity", "owners", CheckOwners, OwnersChanged, AGENTS)
