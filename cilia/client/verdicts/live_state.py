"""Reads the state of a running cluster that affects verdicts, apart from the policies."""

from ipaddress import ip_network

from cilia.client.session import Session
from cilia.contracts.encryption import IPAM_ENCRYPTION_STATUS, Phase, Progress
from cilia.contracts.inspection import POLICY_SUMMARY
from cilia.contracts.messages import Empty
from cilia.contracts.secrets import POLICY_SECRET_LIST, ListSecrets
from cilia.policy.engine.options import Options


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
    )
