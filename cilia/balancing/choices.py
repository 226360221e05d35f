"""Parses Service-wide options: algorithm, affinity, source ranges, health checks and mesh."""

import re
from collections.abc import Sequence
from typing import Final, TypeVar

from cilia.balancing import annotations as names
from cilia.balancing.addresses import read_network
from cilia.balancing.annotations import as_list, as_number, read_seconds
from cilia.balancing.fields import choose, forbid, read_label, read_port
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.services import (
    MAGLEV_SIZES,
    Affinity,
    Algorithm,
    Balancing,
    Forwarding,
    HealthCheck,
    Preference,
    ServicePort,
)
from cilia.policy.language.documents import Field, Mapping, read_each

T = TypeVar("T")

AFFINITY_SECONDS: Final = 10_800
MAX_AFFINITY_SECONDS: Final = 86_400
"""Maximum session affinity timeout in seconds."""
MAX_RANGES: Final = 8192
"""Maximum number of source ranges of a Service. This is an eighth of cilia_source_ranges.
Kubernetes has no limit.
"""
MAX_CLUSTERS: Final = 255
"""Maximum number of cluster names in one annotation."""
_AFFINITIES: Final = {each.value: each for each in Affinity}
_TRUTHS: Final = {"true": True, "false": False}
_ALGORITHMS: Final = {each.value: each for each in Algorithm}
_FORWARDINGS: Final = {each.value: each for each in Forwarding}
_PREFERENCES: Final = {each.value: each for each in Preference if each} | {"PreferClose": Preference.SAME_ZONE}
_SIZES: Final = {str(size): size for size in MAGLEV_SIZES}
_IS_LOCAL: Final = {"Cluster": False, "Local": True}
_PATH: Final = re.compile(r"/[-A-Za-z0-9._~!$&'()*+,;=:@/?%]{0,1023}")
"""A path and query as in RFC 3986. It excludes all characters that could end the request line."""


def read_balancing(spec: Mapping, annotations: Mapping, ports: Sequence[ServicePort]) -> Balancing:
    """Read the load-balancing options from a Service's spec and annotations."""
    defaults = Balancing()
    algorithm = choose(annotations, names.ALGORITHM, _ALGORITHMS, defaults.algorithm)
    if algorithm is not Algorithm.MAGLEV:
        forbid(annotations, (names.MAGLEV_SIZE,), f"needs {names.ALGORITHM}: maglev")
    return Balancing(
        algorithm=algorithm,
        maglev_size=choose(annotations, names.MAGLEV_SIZE, _SIZES, defaults.maglev_size),
        affinity_seconds=_affinity(spec),
        source_ranges=_ranges(spec, annotations),
        denies_ranges=choose(annotations, names.RANGES_POLICY, {"allow": False, "deny": True}, False),
        internal_local=choose(spec, "internalTrafficPolicy", _IS_LOCAL, False),
        external_local=choose(spec, "externalTrafficPolicy", _IS_LOCAL, False),
        preference=choose(spec, "trafficDistribution", _PREFERENCES, defaults.preference),
        rejects=choose(annotations, names.NO_BACKEND, {"reject": True, "drop": False}, True),
        forwarding=choose(annotations, names.FORWARDING, _FORWARDINGS, defaults.forwarding),
        check=_check(annotations, ports),
        is_global=_of_mesh(annotations, names.GLOBAL, _TRUTHS, defaults.is_global),
        is_shared=_of_mesh(annotations, names.SHARED, _TRUTHS, defaults.is_shared),
        cluster_affinity=_of_mesh(annotations, names.AFFINITY, _AFFINITIES, defaults.cluster_affinity),
        clusters=annotations.read(names.CLUSTERS, _clusters, defaults.clusters),
    )


def _of_mesh(annotations: Mapping, key: str, choices: dict[str, T], default: T) -> T:
    """Read a mesh annotation as Cilium does: accept its old name, and ignore the value's case."""
    at = annotations.get(key) or annotations.get(names.FORMER_NAMES[key])
    if at is None:
        return default
    return choices[at.text().lower() if at.text().lower() in choices else at.one_of(tuple(choices))]


def _clusters(at: Field) -> tuple[str, ...]:
    given = as_list(at)
    if len(given) > MAX_CLUSTERS or not all(each.value for each in given):
        at.refuse(f"must be 1 to {MAX_CLUSTERS} cluster names, separated by commas")
    return tuple(sorted(set(read_each(given, read_label))))


def _affinity(spec: Mapping) -> int:
    if not choose(spec, "sessionAffinity", {"None": False, "ClientIP": True}, False):
        forbid(spec, ("sessionAffinityConfig",), "needs sessionAffinity: ClientIP")
        return 0
    config = spec.inner("sessionAffinityConfig").only("clientIP").inner("clientIP").only("timeoutSeconds")
    return config.read("timeoutSeconds", lambda at: at.integer(1, MAX_AFFINITY_SECONDS), AFFINITY_SECONDS)


def _ranges(spec: Mapping, annotations: Mapping) -> tuple[str, ...]:
    given = spec.read("loadBalancerSourceRanges", Field.items, list[Field]()) or annotations.read(
        names.RANGES, as_list, list[Field]()
    )
    if len(given) > MAX_RANGES:
        given[MAX_RANGES].refuse(f"at most {MAX_RANGES:,} ranges are allowed")
    return tuple(dict.fromkeys(read_each(given, read_network)))


def _check(annotations: Mapping, ports: Sequence[ServicePort]) -> HealthCheck | None:
    kind, defaults = annotations.get(names.CHECK), HealthCheck()
    path, port, interval, timeout, rise, fall = names.OF_CHECKS
    if kind is None:
        forbid(annotations, names.OF_CHECKS, f"needs {names.CHECK}: tcp or http")
        return None
    is_http = kind.one_of(("tcp", "http")) == "http"
    if not is_http:
        forbid(annotations, (path,), f"needs {names.CHECK}: http")
    if port not in annotations and all(each.protocol != IpProtocol.TCP for each in ports):
        kind.refuse(f"the Service has no TCP port; specify one with {port}")
    return HealthCheck(
        path=annotations.read(path, _path, "/") if is_http else "",
        port=annotations.read(port, lambda at: read_port(as_number(at)), 0),
        interval_seconds=annotations.read(interval, read_seconds, defaults.interval_seconds),
        timeout_seconds=annotations.read(timeout, read_seconds, defaults.timeout_seconds),
        rise=annotations.read(rise, _count, defaults.rise),
        fall=annotations.read(fall, _count, defaults.fall),
    )


def _path(at: Field) -> str:
    if not _PATH.fullmatch(at.text()):
        at.refuse("must be a URL path, such as /healthz: percent-encoded, at most 1,024 characters")
    return at.text()


def _count(at: Field) -> int:
    return as_number(at).integer(1, 100)
