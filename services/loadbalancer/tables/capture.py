"""Keeps the Services' rows from capturing traffic that is meant for other servers. No I/O.

The allocator rejects the addresses that have an owner when a Service is applied. Nodes, API
servers, pools and settings change later, so the rows are checked again whenever they do.
"""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from cilia.contracts.announcements import Condition
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import Service
from cilia.model.allocation.capture import describe_ungranted, find_ungranted
from cilia.model.allocation.catalog import Catalog
from cilia.model.allocation.index import Index, assign
from cilia.model.allocation.records import Claim
from cilia.runtime.net.spans import Span
from services.loadbalancer.tables.conditions import READY, ready_condition
from services.loadbalancer.tables.dns_capture import capture_condition, capturing_addresses


class CaptureGuard:
    """The addresses that Services may and may not use. Each setter returns the affected Services.

    Attributes:
        listed: The networks of the setting ``external_networks``.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self.listed: tuple[Span, ...] = ()
        self._api_servers: set[str] = set()
        self._of_nodes: dict[str, tuple[str, ...]] = {}
        self._nodes = Index[str, str, bool]()

    def set_listed(self, networks: tuple[Span, ...]) -> Collection[str]:
        """Record the setting ``external_networks``."""
        previous, self.listed = self.listed, networks
        return () if previous == networks else self._catalog.public

    def set_api_servers(self, addresses: set[str]) -> Collection[str]:
        """Record the addresses of the Kubernetes API servers."""
        previous, self._api_servers = self._api_servers, addresses
        return [*self._holders_of(previous ^ addresses)]

    def set_node(self, node: str, addresses: tuple[str, ...]) -> Collection[str]:
        """Record the addresses with which a node is registered."""
        previous = self._of_nodes.get(node, ())
        assign(self._of_nodes, node, addresses or None)
        changed = set(previous).symmetric_difference(addresses)
        for address in changed:
            self._nodes.set(address, node, address in addresses or None)
        return [*self._holders_of(changed)]

    def restrict(self, spec: ServiceSpec, row: Service, *, guards_dns: bool) -> tuple[Service, Condition | None]:
        """Return the row that nodes may program, and the condition that explains a restriction.

        Args:
            guards_dns: A policy has ``domainNames`` (:mod:`.dns_capture`).
        """
        if not (row.external_ips or row.balancer_ips):
            return row, None
        pools = self._catalog.pools.values()
        taken = {each: min(self._nodes[each]) for each in row.external_ips if self._nodes[each]}
        row = replace(row, external_ips=tuple(each for each in row.external_ips if each not in taken))
        of_api = [each for each in row.external_ips + row.exclusive_ips if each in self._api_servers]
        ungranted = [each for each in find_ungranted(spec, pools, self.listed) if each not in (*taken, *of_api)]
        of_dns = capturing_addresses(row, pools) if guards_dns else []
        row = replace(row, outside_ips=(*of_api, *ungranted), outside_dns_ips=tuple(of_dns))
        texts = [f"spec.externalIPs: {each} is not served, because it belongs to node {taken[each]}" for each in taken]
        texts += (
            f"{each} is served only to clients outside the cluster, because an API server has it" for each in of_api
        )
        texts += [describe_ungranted(ungranted)] if ungranted else []
        if further := [each for each in of_dns if each not in row.outside_ips]:
            texts.append(capture_condition(row, further).message)
        if taken or of_api or further:
            return row, ready_condition("Conflict" if taken or of_api else "OutsideOnly", "; ".join(texts))
        # Outside clients are what an external IP is for, so the Service is ready.
        return row, Condition(READY, True, "OutsideOnly", texts[0], is_problem=True) if texts else None

    def _holders_of(self, addresses: Collection[str]) -> Iterator[str]:
        return (name for address in addresses for name in self._catalog.holders.get(Claim(address), ()))
