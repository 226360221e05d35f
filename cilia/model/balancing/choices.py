"""Parses Service-wide options: algorithm, affinity, source ranges, health checks and mesh."""

import re
from collections.abc import Sequence
from typing import Final, TypeVar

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
from cilia.manifests.documents import Field, Mapping, read_each
from cilia.model.balancing import annotations as names
from cilia.model.balancing.addresses import read_network
from cilia.model.balancing.annotations import as_list, as_number, read_seconds
from cilia.model.balancing.fields import forbid, read_choice, read_label, read_port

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
_BOOLEANS: Final = {"true": True, "false": False}
_ALGORITHMS: Final = {each.value: each for each in Algorithm}
_FORWARDINGS: Final = {each.value: each for each in Forwarding}
_PREFERENCES: Final = {each.value: each for each in Preference if each} | {"PreferClose": Preference.SAME_ZONE}
_TABLE_SIZES: Final = {str(size): size for size in MAGLEV_SIZES}
_TRAFFIC_POLICIES: Final = {"Cluster": False, "Local": True}
_PATH_RE: Final = re.compile(r"/[-A-Za-z0-9._~!$&'()*+,;=:@/?%]{0,1023}")
"""A path and query as in RFC 3986. It excludes all characters that could end the request line."""


def read_lb_options(spec: Mapping, annotations: Mapping, ports: Sequence[ServicePort]) -> Balancing:
    """Read the load-balancing options from a Service's spec and annotations."""
    defaults = Balancing()
    algorithm = read_choice(annotations, names.ALGORITHM, _ALGORITHMS, defaults.algorithm)
    if algorithm is not Algorithm.MAGLEV:
        forbid(annotations, (names.MAGLEV_SIZE,), f"needs {names.ALGORITHM}: maglev")
    return Balancing(
        algorithm=algorithm,
        maglev_size=read_choice(annotations, names.MAGLEV_SIZE, _TABLE_SIZES, defaults.maglev_size),
        affinity_seconds=_read_affinity(spec),
        source_ranges=_read_ranges(spec, annotations),
        denies_ranges=read_choice(annotations, names.RANGES_POLICY, {"allow": False, "deny": True}, False),
        internal_local=read_choice(spec, "internalTrafficPolicy", _TRAFFIC_POLICIES, False),
        external_local=read_choice(spec, "externalTrafficPolicy", _TRAFFIC_POLICIES, False),
        preference=read_choice(spec, "trafficDistribution", _PREFERENCES, defaults.preference),
        rejects=read_choice(annotations, names.NO_BACKEND, {"reject": True, "drop": False}, True),
        forwarding=read_choice(annotations, names.FORWARDING, _FORWARDINGS, defaults.forwarding),
        check=_read_health_check(annotations, ports),
        is_global=_read_mesh_option(annotations, names.GLOBAL, _BOOLEANS, defaults.is_global),
        is_shared=_read_mesh_option(annotations, names.SHARED, _BOOLEANS, defaults.is_shared),
        cluster_affinity=_read_mesh_option(annotations, names.AFFINITY, _AFFINITIES, defaults.cluster_affinity),
        clusters=annotations.read(names.CLUSTERS, _read_clusters, defaults.clusters),
    )


def _read_mesh_option(annotations: Mapping, key: str, choices: dict[str, T], default: T) -> T:
    """Read a mesh annotation as Cilium does: accept its old name, and ignore the value's case."""
    at = annotations.get(key) or annotations.get(names.OLD_NAMES[key])
    if at is None:
        return default
    return choices[at.text().lower() if at.text().lower() in choices else at.one_of(tuple(choices))]


def _read_clusters(at: Field) -> tuple[str, ...]:
    given = as_list(at)
    if len(given) > MAX_CLUSTERS or not all(each.value for each in given):
        at.refuse(f"must be 1 to {MAX_CLUSTERS} cluster names, separated by commas")
    return tuple(sorted(set(read_each(given, read_label))))


def _read_affinity(spec: Mapping) -> int:
    if not read_choice(spec, "sessionAffinity", {"None": False, "ClientIP": True}, False):
        forbid(spec, ("sessionAffinityConfig",), "needs sessionAffinity: ClientIP")
        return 0
    config = spec.inner("sessionAffinityConfig").only("clientIP").inner("clientIP").only("timeoutSeconds")
    return config.read("timeoutSeconds", lambda at: at.integer(1, MAX_AFFINITY_SECONDS), AFFINITY_SECONDS)


def _read_ranges(spec: Mapping, annotations: Mapping) -> tuple[str, ...]:
    given = spec.read("loadBalancerSourceRanges", Field.items, list[Field]()) or annotations.read(
        names.RANGES, as_list, list[Field]()
    )
    if len(given) > MAX_RANGES:
        given[MAX_RANGES].refuse(f"at most {MAX_RANGES:,} ranges are allowed")
    return tuple(dict.fromkeys(read_each(given, read_network)))


def _read_health_check(annotations: Mapping, ports: Sequence[ServicePort]) -> HealthCheck | None:
    kind, defaults = annotations.get(names.CHECK), HealthCheck()
    path, port, interval, timeout, rise, fall = names.CHECK_KEYS
    if kind is None:
        forbid(annotations, names.CHECK_KEYS, f"needs {names.CHECK}: tcp or http")
        return None
    is_http = kind.one_of(("tcp", "http")) == "http"
    if not is_http:
        forbid(annotations, (path,), f"needs {names.CHECK}: http")
    if port not in annotations and all(each.protocol != IpProtocol.TCP for each in ports):
        kind.refuse(f"the Service has no TCP port; specify one with {port}")
    return HealthCheck(
        path=annotations.read(path, _read_path, "/") if is_http else "",
        port=annotations.read(port, lambda at: read_port(as_number(at)), 0),
        interval_seconds=annotations.read(interval, read_seconds, defaults.interval_seconds),
        timeout_seconds=annotations.read(timeout, read_seconds, defaults.timeout_seconds),
        rise=annotations.read(rise, _read_count, defaults.rise),
        fall=annotations.read(fall, _read_count, defaults.fall),
    )


def _read_path(at: Field) -> str:
    if not _PATH_RE.fullmatch(at.text()):
        at.refuse("must be a URL path, such as /healthz: percent-encoded, at most 1,024 characters")
    return at.text()


def _read_count(at: Field) -> int:
    return as_number(at).integer(1, 100)
