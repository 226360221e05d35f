"""Handles requests from Cilia's Docker network driver, and warns if the driver's periodic reports
stop.
"""

import time
from collections.abc import Callable
from typing import Final

from cilia.bus.rpc.calls import Calls
from cilia.contracts import docker
from cilia.contracts.agent import EndpointReference
from cilia.contracts.docker import REPORT_SECONDS, DockerReport, FreeAddresses
from cilia.contracts.messages import Empty
from cilia.model.dns.resolv_conf import ResolvConf
from services.agent.base.errors import BadField
from services.agent.base.subsystem import Subsystem
from services.agent.core.api.problems import with_api_errors
from services.agent.core.api.status import MAX_LISTED_NAMES
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.names.clients import resolver_of
from services.agent.features.names.settings import NamesConfig

REPORT_TIMEOUT_SECONDS: Final = 3 * REPORT_SECONDS


class DockerSubsystem(Subsystem):
    """Handlers of the calls in :mod:`cilia.contracts.docker`."""

    def __init__(
        self, node: NodeSubsystem, endpoints: Endpoints, names: NamesConfig, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._node = node
        self._endpoints = endpoints
        self._names = names
        self._clock = clock
        self._report = DockerReport(0)
        self._reported_at = clock()

    def calls(self) -> Calls:
        return {
            **docker.AGENT_DOCKER_ADDRESSES.handled_by(with_api_errors(self._get_free_addresses)),
            **docker.AGENT_DOCKER_REPORT.handled_by(self._store_report),
            **docker.AGENT_DOCKER_STATE.handled_by(self._get_report),
            **docker.AGENT_DOCKER_SUBNETS.handled_by(with_api_errors(self._change_subnets)),
            **docker.AGENT_DOCKER_RESOLVER.handled_by(with_api_errors(self._get_resolver)),
        }

    def status_fields(self) -> dict[str, object]:
        """Return the driver's problems."""
        return {"docker_problems": self.problems()[:MAX_LISTED_NAMES]}

    def problems(self) -> tuple[str, ...]:
        """Return the reported problems. A silent driver is a problem only if it had containers."""
        if self._clock() - self._reported_at <= REPORT_TIMEOUT_SECONDS:
            return self._report.problems
        if self._report.containers:
            return (
                "Cilia's Docker network driver has stopped reporting; containers cannot start, and published ports may be down",
            )
        return ()

    async def _get_free_addresses(self, _: Empty) -> FreeAddresses:
        addresses = await self._node.registration.addresses()
        self._node.pool.release(addresses)
        return FreeAddresses(*addresses)

    async def _get_resolver(self, reference: EndpointReference) -> ResolvConf:
        if not self._names.enabled:
            raise BadField("dns", "cilia", "the node runs no DNS resolver; turn on the agent's setting names.enabled")
        return resolver_of(self._endpoints.find(reference), self._names)

    async def _store_report(self, report: DockerReport) -> Empty:
        self._report, self._reported_at = report, self._clock()
        return Empty()

    async def _get_report(self, _: Empty) -> DockerReport:
        is_current = self._clock() - self._reported_at <= REPORT_TIMEOUT_SECONDS
        return self._report if is_current else DockerReport(self._report.containers, self.problems())

    async def _change_subnets(self, request: docker.ChangeSubnets) -> Empty:
        if request.release_except is not None:
            await self._node.registration.release_subnets((*request.claim, *request.release_except))
        for cidr in request.claim:
            await self._node.registration.claim_subnet(cidr)
        return Empty()
