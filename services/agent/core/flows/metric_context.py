"""Computes the labels that identify a flow's source and destination in flow metrics (Hubble's
context labels). No I/O.
"""

from typing import Final, NamedTuple

from cilia.contracts.identities import Reserved
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import in_cluster, workload_of
from services.agent.core.flows.series import End
from services.agent.core.flows.settings import FlowMetricsConfig

APP_LABELS: Final = ("k8s:app.kubernetes.io/name=", "k8s:k8s-app=", "k8s:app=")
MAX_VALUE_LENGTH: Final = 512
"""Length at which a list of security labels or DNS names is cut off."""


class Peer(NamedTuple):
    """The fields of a flow that describe one end."""

    pod: str
    owner: str = ""
    labels: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    address: str = ""


def context_labels(config: FlowMetricsConfig, side: str, peer: Peer) -> End:
    """Return the configured labels of a flow's ``source`` or ``destination``.

    A remote cluster's pod also gets the name of its cluster, so that it has its own series.
    """
    values = _identifiers_of(peer)
    parts = {"namespace": values["namespace"], "workload": values["workload-name"], "pod": values["pod-name"]}
    pairs = [(label, value) for part, value in parts.items() if value and (label := f"{side}_{part}") in config.context]
    choices = config.source_context if side == "source" else config.destination_context
    if chosen := next(filter(None, map(values.get, choices)), ""):
        pairs.append((side, chosen[:MAX_VALUE_LENGTH]))
    if not pairs:
        return End()
    if not peer.pod:
        return End(tuple(pairs), is_open=chosen != values["reserved-identity"])
    if cluster := cluster_in(peer.labels):
        pairs.insert(0, (f"{side}_cluster", cluster))
    return End(tuple(pairs), in_cluster(cluster, peer.pod), peer.address)


def _identifiers_of(peer: Peer) -> dict[str, str]:
    namespace, _, name = peer.pod.partition("/")
    workload = workload_of(peer.pod, peer.owner) if name else ""
    reserved = next((label for label in peer.labels if label.startswith("reserved:")), "")
    return {
        "namespace": namespace,
        "pod": peer.pod,
        "pod-name": name,
        "workload": workload,
        "workload-name": workload.partition("/")[2],
        "app": next((label.partition("=")[2] for label in peer.labels if label.startswith(APP_LABELS)), ""),
        "identity": ",".join(peer.labels),
        "reserved-identity": server if (server := Reserved.KUBE_APISERVER.label) in peer.labels else reserved,
        "dns": ",".join(sorted(peer.names)),
        "ip": peer.address,
    }
