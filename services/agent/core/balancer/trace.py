"""Explains which backend bpf/lib/lb/backend.h would select for a new flow, and why."""

from collections import Counter
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.loadbalancer import ServiceTraced, TracedBackend, TraceService
from cilia.contracts.services import Algorithm, Balancing
from cilia.kernel.datapath.maglev import client_hash
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.core.balancer.desired import build_maglev_table
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place, Target, Targets, eligible_backends, why_not_eligible
from services.agent.core.balancer.frontends import Frontend, redirected_routes

LOAD_SAMPLES: Final = 16


class FrontendMatch(NamedTuple):
    """The frontend that a traced flow matches, and the related kernel state."""

    service: str
    balancing: Balancing
    frontend: Frontend
    backends: Targets
    affinity: Target | None
    """The client's previous backend, if its session affinity has not expired."""
    loads: Mapping[Target, int]
    """Number of active flows per backend, if the algorithm counts them."""


def trace_flow(flow: TraceService, met: FrontendMatch, here: Place) -> ServiceTraced:
    """Return each backend's chance of receiving the flow, with the reasons."""
    is_local = met.frontend.is_local
    eligible = eligible_backends(met.backends, here, met.balancing, is_local=is_local)
    shares, why = _choose_backends(flow, met, eligible)
    total = sum(shares.values()) or 1
    backends = (
        TracedBackend(
            address=ip_text(unpack_ip(target[0])),
            port=target[1],
            state=backend.state,
            weight=backend.weight,
            node=backend.node,
            pod=backend.pod,
            chance=shares.get(target, 0) / total,
            why_not=""
            if target in eligible
            else why_not_eligible(backend, eligible, here, met.balancing, is_local=is_local),
            flows=met.loads.get(target),
            cluster=backend.cluster,
        )
        for target, backend in sorted(met.backends.items())
    )
    return ServiceTraced(met.service, met.frontend.kind, tuple(backends), why)


def trace_redirect(flow: TraceService, name: str, view: ServiceView, here: Place) -> ServiceTraced | None:
    """Return the result of a local redirect policy; None if the Service itself gets the flow."""
    to, client = (parse_packed(flow.address), flow.port, flow.protocol), parse_packed(flow.source)
    for policy, route in () if flow.is_external else redirected_routes(view):
        (frontend,) = route.frontends
        if (parse_packed(frontend.address), frontend.port, route.protocol) != to:
            continue
        traced = trace_flow(flow, FrontendMatch(name, Balancing(), frontend, route.backends, None, {}), here)
        is_skipped = policy.skips_backends and any(address == client for address, _ in route.backends)
        if not is_skipped and any(each.chance for each in traced.backends):
            return replace(traced, why=f"at random, by the local redirect policy {policy.namespace}/{policy.name}")
        if policy.address:
            reason = "the client is a backend of the redirect policy" if is_skipped else "no local backend is ready"
            return replace(traced, backends=(), why=f"not redirected: {reason}")
    return None


def _choose_backends(flow: TraceService, met: FrontendMatch, eligible: Targets) -> tuple[Mapping[Target, int], str]:
    balancing = met.balancing
    if met.frontend.checks_source and not _allows_source(balancing, flow.source):
        return {}, f"dropped: {flow.source} is not in the allowed source ranges"
    if not eligible:
        return (
            {},
            f"{'rejected' if balancing.rejects else 'dropped'}: no backend is eligible for new flows on this node",
        )
    if met.affinity is not None and met.affinity in eligible:
        return {
            met.affinity: 1
        }, f"session affinity: the client used this backend in the last {balancing.affinity_seconds} s"
    if balancing.algorithm is Algorithm.MAGLEV:
        return _choose_by_maglev(flow, balancing, eligible)
    if balancing.algorithm is Algorithm.LEAST_LOADED:
        loads = {target: met.loads[target] / each.weight for target, each in eligible.items()}
        least = min(loads.values())
        among = f" (of {LOAD_SAMPLES} backends sampled per flow)" if len(loads) > LOAD_SAMPLES else ""
        return {target: 1 for target in loads if loads[target] == least}, f"fewest live flows by weight{among}"
    return {target: each.weight for target, each in eligible.items()}, "at random, by weight"


def _allows_source(balancing: Balancing, source: str) -> bool:
    is_listed = any(ip_address(source) in ip_network(cidr) for cidr in balancing.source_ranges)
    return not balancing.source_ranges or is_listed is not balancing.denies_ranges


def _choose_by_maglev(flow: TraceService, balancing: Balancing, eligible: Targets) -> tuple[Mapping[Target, int], str]:
    targets, table = sorted(eligible), build_maglev_table(eligible, balancing.maglev_size)
    if not balancing.affinity_seconds and not flow.source_port:
        return Counter(targets[index] for index in table), "Maglev, by the client's address and source port"
    place = client_hash(parse_packed(flow.source), 0 if balancing.affinity_seconds else flow.source_port) % len(table)
    return {targets[table[place]]: 1}, f"Maglev: the client hashes to slot {place} of {len(table)} on every node"
