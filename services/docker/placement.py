"""Combines the networks of a container into one node and one identity. No I/O.

Docker asks for an address on each network before it names the container, and its DNS server hands
out these addresses. A container therefore has one endpoint per network. They all get the same
labels, so that policy does not depend on the link that a packet takes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.docker.containers import COMPOSE_PREFIX, DNS, NAMESPACE, is_from_compose
from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.ids import NodeName
from cilia.contracts.networks import JoinedNetwork, NetworkMembership
from cilia.contracts.pod_names import MAX_ALIASES, select_dns_names
from cilia.runtime.errors import BadInput
from services.docker.desired import attachment_of, check_labels, endpoint_of, select_node
from services.docker.inventory import Inventory, Member, Network, Summary

_PROJECT: Final = f"{COMPOSE_PREFIX}project"


class Link(NamedTuple):
    """A container's connection to one network."""

    network: Network
    member: Member

    @property
    def attachment(self) -> str:
        """The agent's key for the link's endpoint."""
        return attachment_of(self.member.endpoint_id)


@dataclass(frozen=True)
class Placement:
    """A container among the driver's networks."""

    container: Summary
    inventory: Inventory

    @cached_property
    def links(self) -> list[Link]:
        """The connections that Docker has created so far."""
        return [Link(each, member) for each in self.inventory.networks if (member := each.member_for(self.container))]

    @cached_property
    def networks(self) -> list[Network]:
        """Its networks. While it starts, they include those that Docker has yet to connect."""
        linked = {each.network.id for each in self.links}
        planned = [] if self.container.is_running else self.container.networks
        return [each for each in self.inventory.networks if each.id in linked or any(map(each.is_called, planned))]

    @property
    def resolver(self) -> str:
        """The resolver that its label or else its networks choose; empty if they leave it open."""
        chosen = self._option("dns")
        keeps_dockers = len(chosen) == len(self.networks)
        default = "cilia" if "cilia" in chosen.values() else "docker" if keeps_dockers else ""
        return (self.container.labels or {}).get(DNS, default)

    def check(self, *, cluster: str, nodes: Sequence[NodeName]) -> None:
        """Refuse another driver's network, networks that disagree, and unusable labels."""
        listed = self.container.networks
        # The only network of a starting container is the one being joined, maybe by a short ID.
        for name in listed if self.container.is_running or len(listed) > 1 else ():
            if not any(each.is_called(name) for each in self.inventory.networks):
                reason = "it has another driver, so its traffic would bypass policy; use only Cilia's networks"
                raise BadInput(f"network {name}", reason)
        chosen = {each.name: select_node(each.options, nodes) for each in self.networks}
        _check_agreement("node", chosen)
        if NAMESPACE not in (self.container.labels or {}):
            _check_agreement("namespace", self._option("namespace"))
        check_labels(self.container, cluster=cluster, node=min(chosen.values()))

    def request(
        self, link: Link, *, image_labels: Mapping[str, str], netns: str, aliases: Sequence[str] = ()
    ) -> CreateEndpoint:
        """Return the endpoint of a link. ``aliases`` are the container's names on that network."""
        naming = next((each for each in self.networks if each.name in self._option("namespace")), link.network)
        request = endpoint_of(self.container, naming, link.member, image_labels=image_labels, netns=netns)
        isolation = self._option("isolation")
        joined = tuple(
            JoinedNetwork(each.name, is_internal=each.internal, is_isolated=isolation.get(each.name, "all") == "all")
            for each in self.networks
        )
        project = "" if "none" in isolation.values() else self._project(image_labels)
        return replace(
            request,
            interface=f"eth{self.links.index(link)}",
            aliases=select_dns_names([*request.aliases, *aliases])[:MAX_ALIASES],
            membership=NetworkMembership(joined, project, is_segmented=True, attached=link.network.name),
        )

    def _option(self, key: str) -> dict[str, str]:
        """Return the values of a driver option, by the networks that set it."""
        return {each.name: each.options[key] for each in self.networks if each.options and key in each.options}

    def _project(self, image_labels: Mapping[str, str]) -> str:
        if is_from_compose(self.container.labels or {}, image_labels):
            return _project_of(self.container)
        return next(filter(None, map(_project_of, self.networks)), "")


def _project_of(labelled: Network | Summary) -> str:
    return (labelled.labels or {}).get(_PROJECT, "")


def _check_agreement(option: str, values: Mapping[str, str]) -> None:
    if len(set(values.values())) > 1:
        listed = ", ".join(f"{network} ({option}={value})" for network, value in values.items())
        raise BadInput(f"networks {listed}", f"all networks of a container must have the same {option}")
