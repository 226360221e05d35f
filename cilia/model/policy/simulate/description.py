"""File format that describes a cluster: namespaces, pods, external addresses, policies, queries.

It lets users, tests and CI query the policy engine without a running cluster. Unknown fields are
rejected, because a misspelt field would silently change verdicts.
"""

import json
from enum import StrEnum
from typing import Any, Literal

import msgspec
from msgspec import Struct

from cilia.contracts.http_requests import HttpRequest
from cilia.manifests.errors import BadPolicy, PolicyError
from cilia.manifests.texts import read_documents
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.explain.request_input import read_header

Protocol = Literal["TCP", "UDP", "SCTP"]


class BadDescription(PolicyError):
    """A cluster description is invalid. The message has the location and the reason."""

    def __init__(self, source: str, reason: str) -> None:
        super().__init__(f"{source}: {reason}")


class DescriptionPart(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Part of a description."""


class DescribedPort(DescriptionPart, frozen=True, kw_only=True):
    """A port that a pod names."""

    name: str
    port: int
    protocol: Protocol = "TCP"


class DescribedPod(DescriptionPart, frozen=True, kw_only=True):
    """A pod. As in a real cluster, pods with the same labels in one namespace share an identity."""

    name: str
    namespace: str = "default"
    labels: dict[str, str] = {}
    addresses: tuple[str, ...] = ()
    ports: tuple[DescribedPort, ...] = ()
    cluster: str = ""
    """The pod's cluster in the mesh; empty for the described cluster."""
    node: str = ""
    """Name of the described node that it runs on; empty: none of them."""
    gateway: str = ""
    """Makes it a replica of the gateway that has this Service, such as ``cilium-gateway-web``."""


class DescribedIdentity(DescriptionPart, frozen=True, kw_only=True):
    """An identity with all its security labels (``k8s:app=web``). Test cases refer to it by ID."""

    id: int
    labels: tuple[str, ...]
    addresses: tuple[str, ...] = ()
    ports: tuple[DescribedPort, ...] = ()


class DescribedNode(DescriptionPart, frozen=True, kw_only=True):
    """A node. Its name stands for its first address."""

    name: str
    labels: dict[str, str] = {}
    addresses: tuple[str, ...] = ()


class DescribedService(DescriptionPart, frozen=True, kw_only=True):
    """The fields of a Service that ``toServices`` uses. ``backends`` are addresses."""

    name: str
    namespace: str = "default"
    labels: dict[str, str] = {}
    selector: dict[str, str] = {}
    backends: tuple[str, ...] = ()
    is_global: bool = msgspec.field(default=False, name="global")


class Expected(StrEnum):
    """Expected verdict on a flow."""

    ALLOWED = "allowed"
    DENIED = "denied"


class Expectation(DescriptionPart, frozen=True, kw_only=True):
    """The expected verdict for every combination of ``sources``, ``destinations`` and ``ports``.

    A source or destination is a pod's ``namespace/name``, a remote pod's
    ``cluster/namespace/name``, an identity ID, an address or an entity. A destination can also be a
    DNS name.
    """

    sources: tuple[str, ...]
    destinations: tuple[str, ...]
    ports: tuple[str, ...]
    """``80/TCP``, ``http/TCP`` (as the destination names it), ``8/ICMP`` (a type)."""
    expect: Expected
    name: str = ""
    fqdns: tuple[str, ...] = ()
    """Names by which the sources have looked up the destinations."""
    queries: tuple[str, ...] = ()
    """Evaluate a DNS query for each of these names. The destinations are the DNS servers."""
    method: str = ""
    path: str = ""
    host: str = ""
    headers: tuple[str | dict[str, str], ...] | dict[str, str] = ()
    """A mapping, or a list of ``Name: value``, which YAML reads as a mapping unless quoted."""
    server_name: str = ""

    @property
    def request(self) -> HttpRequest:
        """The request of the case, not yet validated."""
        items = (self.headers,) if isinstance(self.headers, dict) else self.headers
        headers = (pair for each in items for pair in ([read_header(each)] if isinstance(each, str) else each.items()))
        return HttpRequest(self.method, self.path, self.host, tuple(headers), self.server_name)


class Description(DescriptionPart, frozen=True, kw_only=True):
    """A cluster, its policies, and the flows to evaluate.

    Attributes:
        namespaces: Name -> labels. The label ``kubernetes.io/metadata.name`` is always added.
        addresses, entities: External addresses and reserved identities to evaluate with the pods.
        fqdns: DNS names of external destinations to evaluate with the pods.
        policies: Objects as users write them.
        probes: The ports to evaluate, written as in :class:`Expectation`.
        cluster: The cluster's name, which selectors can use.
        kube_apiserver_addresses, policy_cidr_match_mode: As the identity component's settings.
        host_firewall: Host policies apply to the ``nodes``.
        cases: The assertions of ``cilia policy test``.
    """

    namespaces: dict[str, dict[str, str]] = {}
    pods: tuple[DescribedPod, ...] = ()
    identities: tuple[DescribedIdentity, ...] = ()
    nodes: tuple[DescribedNode, ...] = ()
    services: tuple[DescribedService, ...] = ()
    addresses: tuple[str, ...] = ()
    entities: tuple[str, ...] = ()
    fqdns: tuple[str, ...] = ()
    policies: tuple[dict[str, Any], ...] = ()
    probes: tuple[str, ...] = ()
    mode: Mode = Mode.DEFAULT
    host_firewall: bool = False
    dual_stack: bool = False
    cluster: str = ""
    kube_apiserver_addresses: tuple[str, ...] = ()
    policy_cidr_match_mode: Literal["", "nodes"] = ""
    allow_unenforced: bool = False
    cases: tuple[Expectation, ...] = ()

    def name_of(self, pod: DescribedPod) -> str:
        """Return a pod's ``namespace/name``, or ``cluster/namespace/name`` for a remote pod."""
        name = f"{pod.namespace}/{pod.name}"
        return name if pod.cluster in ("", self.cluster) else f"{pod.cluster}/{name}"

    @property
    def policies_text(self) -> str:
        """The policies as input for the policy parser."""
        return "\n---\n".join(map(json.dumps, self.policies))


def read_description(text: str, source: str) -> Description:
    """Read a description from YAML or JSON.

    Raises:
        BadDescription: The text is malformed, or a field is unknown, missing or of the wrong type.
    """
    try:
        documents = read_documents(text, source)
        if len(documents) != 1:
            raise BadDescription(source, f"has {len(documents)} documents; a cluster description must have exactly one")
        return msgspec.convert(documents[0].value, Description)
    except BadPolicy as error:
        raise BadDescription(source, f"line {error.line}: {error.without_place}") from error
    except ValueError as error:
        raise BadDescription(source, str(error)) from error
