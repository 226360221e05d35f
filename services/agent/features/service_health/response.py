"""Builds ``healthCheckNodePort`` responses as kube-proxy does (pkg/proxy/healthcheck). No I/O."""

from http import HTTPStatus

import msgspec

from cilia.contracts.services import BackendState
from cilia.runtime.diagnostics.health import http_response
from services.agent.core.balancer.directory import ServiceView


def build_responses(name: str, view: ServiceView, node: str) -> dict[bool, bytes]:
    """Return the HTTP responses for requests over IPv4 (key False) and IPv6 (key True).

    Terminating backends are not counted, so that load balancers drain the node while they still
    serve. For a dual-stack Service, only backends of the request's IP family are counted.
    """
    ready = {
        key.address
        for key, backend in view.backends.items()
        if backend.node == node and backend.state is BackendState.ACTIVE and backend.weight
    }
    families = {":" in address for address in view.service.cluster_ips}
    counts = {is_ipv6: sum((":" in address) is is_ipv6 for address in ready) for is_ipv6 in families}
    return {is_ipv6: _build_response(name, counts.get(is_ipv6, sum(counts.values()))) for is_ipv6 in (False, True)}


def _build_response(service: str, count: int) -> bytes:
    namespace, _, name = service.partition("/")
    body = {"service": {"namespace": namespace, "name": name}, "localEndpoints": count, "serviceProxyHealthy": True}
    return http_response(
        HTTPStatus.OK if count else HTTPStatus.SERVICE_UNAVAILABLE,
        "application/json",
        msgspec.json.encode(body),
        "X-Content-Type-Options: nosniff",
        f"X-Load-Balancing-Endpoint-Weight: {count}",
    )
