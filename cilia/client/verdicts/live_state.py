"""Reads the state of a running cluster that affects verdicts, apart from the policies."""

from collections.abc import Iterable
from ipaddress import ip_network

from cilia.client.session import LOOKUP_SECONDS, Session
from cilia.contracts.agent import AGENT_ENDPOINT_LIST
from cilia.contracts.encryption import IPAM_ENCRYPTION_STATUS, Phase, Progress
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.inspection import POLICY_SUMMARY
from cilia.contracts.mesh import cluster_of
from cilia.contracts.messages import Empty
from cilia.contracts.names import workload_of
from cilia.contracts.secrets import POLICY_SECRET_LIST, ListSecrets
from cilia.contracts.tables import Endpoint
from cilia.model.policy.engine.options import Options
from cilia.runtime.errors import Failure
from cilia.runtime.text.lists import join_few


async def is_unencrypted(session: Session) -> bool:
    """Return True if some node accepts clear text, and so authenticates no pod of another node."""
    asking = session.call(IPAM_ENCRYPTION_STATUS, Empty())
    status = await session.try_lookup("whether encryption is on, which authentication needs", asking)
    return status is not None and not Progress.of(status.plan).lowest.includes(Phase.STRICT)


async def find_unusable_secrets(session: Session) -> set[str]:
    """Return the secrets that policies name, but that are missing or cannot be decrypted."""
    listed = await session.try_lookup(
        "whether the rules' secrets exist", session.call(POLICY_SECRET_LIST, ListSecrets())
    )
    return {each.name for each in listed.secrets if each.is_missing or each.locked} if listed else set()


async def read_options(session: Session) -> Options:
    """Return the engine options that follow from the policy component's settings."""
    summary = await session.try_lookup("the policy component's settings", session.call(POLICY_SUMMARY, Empty()))
    if summary is None or (settings := summary.settings) is None:
        return Options(cluster=session.cluster)
    shared = settings.shared_secret_namespaces
    return Options(
        cluster=session.cluster,
        barred=frozenset(map(ip_network, settings.barred)),
        probes_pass=settings.probes_pass,
        http_normalize_path=settings.http_normalize_path,
        shared_secret_namespaces=None if shared is None else frozenset(shared),
        networks=settings.networks,
    )


async def find_audited(
    session: Session, pods: Iterable[tuple[tuple[str, ...], Endpoint]]
) -> set[tuple[tuple[str, ...], str]]:
    """Return the labels and the name of each workload whose pods are all in audit mode.

    Only the agents know the mode. A workload's other nodes are asked only if its first pod has it.
    """
    groups: dict[tuple[tuple[str, ...], str], list[Endpoint]] = {}
    for labels, row in sorted(pods, key=lambda each: each[1].node):
        if not (cluster_of(row.node) or row.is_on_cilium):
            groups.setdefault((labels, workload_of(f"{row.namespace}/{row.name}", row.owner)), []).append(row)
    audited: dict[NodeName, set[EndpointId]] = {}
    for limit in (1, None):
        nodes = {row.node for rows in groups.values() for row in rows[:limit]} - audited.keys()
        reports = await session.call_nodes(nodes, AGENT_ENDPOINT_LIST, Empty(), LOOKUP_SECONDS) if nodes else {}
        for node, report in reports.items():
            audited[node] = set() if isinstance(report, Failure) else {pod.id for pod in report.endpoints if pod.audit}
        if silent := sorted(node for node, report in reports.items() if isinstance(report, Failure)):
            session.reporter.warn(f"failed to look up which pods are in audit mode on {join_few(silent)}")
        groups = {key: rows for key, rows in groups.items() if all(row.id in audited[row.node] for row in rows[:limit])}
    return set(groups)
