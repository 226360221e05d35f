"""Decides whether the secrets of gateways are usable, and which nodes get them.

A Kubernetes Secret is copied for gateways under a name that no policy can write. If it is absent or
invalid, the copy has only the reason. Until there is a copy, the secret's state is unknown, and
gateways keep the key that they have.
"""

import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from msgspec.json import encode
from msgspec.structs import replace

from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.gateway_secrets import MISSING, TLS_ITEMS, SecretCheck, check_keys
from cilia.contracts.secrets import FetchSecrets, Secret
from cilia.store.kvstore import KvstoreError
from services.policy.resolution.informer import PolicyInformer
from services.policy.secrets.store import GATEWAY_COPY, SecretStore, Snapshot, StoredSecret
from services.policy.secrets.warnings import describe_expiry

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 30.0
"""Interval of the checks while nothing changes, because certificates expire."""
RETRY_SECONDS: Final = 1.0


def stored_name(name: str, rows: Mapping[str, StoredSecret]) -> str:
    """Return the name of the row that gateways get for a secret."""
    copy = rows.get(GATEWAY_COPY + name)
    return GATEWAY_COPY + name if copy and (copy.secret.items or name not in rows) else name


def check_row(row: StoredSecret | None, now: float, *, is_imported: bool) -> SecretCheck | None:
    """Return a secret's state; None if it is unknown. Its key was validated when it was stored."""
    if row is None:
        return None if is_imported else SecretCheck(MISSING)
    if row.locked:
        return SecretCheck(warning=f"secret {row.secret.name} cannot be decrypted for new replicas: {row.locked}")
    if lacking := [item for item in TLS_ITEMS if item not in row.secret.items]:
        return SecretCheck(row.problem or f"has no item {lacking[0]}")
    kept = [f"secret {row.secret.name} {row.problem}; its previous version is served"] if row.problem else []
    return SecretCheck(warning="; ".join((*kept, *describe_expiry(row, now))))


async def select_for_gateway(
    informer: PolicyInformer, request: FetchSecrets, snapshot: Snapshot
) -> tuple[dict[str, tuple[int, Secret]], set[str]]:
    """Return the secrets that a node may have, with their revisions, and the unusable ones."""

    def has_replica() -> bool:
        labels = informer.resolver.current().labels
        return any(
            gateway_of(labels[each]) == request.gateway for each in informer.nodes.on(request.node) if each in labels
        )

    usable, unusable = dict[str, tuple[int, Secret]](), set[str]()
    if await informer.turns.run(has_replica) and (access := informer.gateways.records.get(request.gateway)):
        for name in request.known.keys() & access.secrets:
            row = snapshot.rows.get(stored := stored_name(name, snapshot.rows))
            if (check := check_row(row, 0, is_imported=access.is_imported)) and check.problem:
                unusable.add(name)
            elif row and not row.locked:
                items = {item: row.secret.items[item] for item in TLS_ITEMS}
                usable[name] = snapshot.revisions[stored], replace(row.secret, items=items)
    return usable, unusable


async def record_checks(
    informer: PolicyInformer, store: SecretStore, announce: Callable[[int], Awaitable[None]]
) -> None:
    """Keep the states of gateways' secrets in etcd, until cancelled. Idle without such secrets."""
    access, barrier = informer.gateways, informer.mirror.barrier
    await informer.ready.wait()
    while True:
        checks, seconds = dict[str, SecretCheck | None](), ROUND_SECONDS if access.records else None
        if access.revision:
            snapshot = await store.read()
            await announce(snapshot.announced_version)
            rows, imported, now = snapshot.rows, access.users(only_imported=True), time.time()
            for name in access.users():
                checks[name] = check_row(rows.get(stored_name(name, rows)), now, is_imported=name in imported)
        if barrier.is_recovering:  # a secret that etcd lacks may still come back
            checks, seconds = {}, RETRY_SECONDS
        try:
            await _write_checks(informer, checks)
        except KvstoreError as error:
            log.warning("failed to store the states of gateways' secrets, will retry: %s", error)
            seconds = RETRY_SECONDS
        await access.changed.wait(seconds)


async def _write_checks(informer: PolicyInformer, checks: Mapping[str, SecretCheck | None]) -> None:
    etcd, prefix = informer.etcd, check_keys(informer.keys)
    stored = {each.key: each.value for each in (await etcd.range(prefix))[0]}
    wanted = {prefix + name: encode(check) for name, check in checks.items() if check}
    await etcd.put_many(sorted(wanted.items() - stored.items()))
    await etcd.delete_many(sorted(stored.keys() - wanted.keys()))
