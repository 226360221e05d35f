"""Loads the reference verdicts, if available, from ``$CILIA_CORPUS`` or from ``../shared/corpus``
beside the repository.
"""

import json
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, Label, Labels, named_port_labels, workload
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.events import EndpointsChanged, Event, IdentityPut
from cilia.model.policy.engine.rules import cidr_label
from cilia.model.policy.engine.selectors import ContainerPort
from laboratory.corpus import HOW_TO_GET, find_corpus

PROTOCOLS: dict[str, int] = {each.name: each for each in IpProtocol}
Json = Any
UNKNOWN_POD = Identity(2 << 16 | 255)


def directory() -> Path:
    """Return where the corpora are; skips the test if they aren't."""
    corpus = find_corpus(Path(__file__).resolve().parents[4])
    if corpus is None or not corpus.is_dir():
        pytest.skip(f"no corpus: {HOW_TO_GET}")
    return corpus


def load(name: str) -> Json:
    """Read one file of the corpus."""
    path = directory() / name
    if not path.exists():
        pytest.skip(f"the corpus has no {name}: {HOW_TO_GET}")
    return json.loads(path.read_text())


def identities_of(cluster: Json) -> list[Event]:
    """Return a cluster's pods and prefixes as events."""
    events: list[Event] = []
    for row in cluster["identities"]:
        identity = Identity(row["id"])
        events.append(IdentityPut(identity, labels_of(cluster, row) | _port_labels(row.get("ports") or {})))
        events.append(EndpointsChanged(identity, frozenset(), _ports(row.get("ports") or {})))
    remotes = {row.get("cluster", "default") for row in cluster["identities"]} - {"default"}
    assert len(remotes) <= 1
    events += [IdentityPut(UNKNOWN_POD, frozenset({Label("k8s", CLUSTER, name)})) for name in remotes]
    for prefix, number in cluster["cidr_ids"].items():
        network = ip_network(prefix)
        world = f"world-ipv{network.version}" if cluster["ipv6"] else "world"
        events.append(IdentityPut(Identity(number), frozenset({cidr_label(network), Label("reserved", world, "")})))
    return events


def unknown_pods_of(cluster: Json) -> dict[Identity, Identity]:
    """Return the identities of the remote cluster, each with its unknown pod."""
    return {row["id"]: UNKNOWN_POD for row in cluster["identities"] if row.get("cluster", "default") != "default"}


def labels_of(cluster: Json, row: Json) -> Labels:
    """Return the security labels of a pod."""
    place = {Label("k8s", CLUSTER, row.get("cluster", "default"))}
    return workload(row["ns"], row["labels"], cluster["namespaces"][row["ns"]]) | place


def _port_labels(ports: Json) -> Labels:
    return named_port_labels((each.name, IpProtocol(each.protocol).name, each.port) for each in _ports(ports))


def _ports(ports: Json) -> frozenset[ContainerPort]:
    split = {name: text.split("/") for name, text in ports.items()}
    return frozenset(ContainerPort(name, PROTOCOLS[protocol], int(port)) for name, (port, protocol) in split.items())
