"""Handles requests to store, list and fetch the secrets of HTTP rules, TLS rules and gateways.

It also publishes a heartbeat (*beacon*) with the version of the secrets, so that subscribers notice
changes. The messages are defined in :mod:`cilia.contracts.secrets`.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from typing import Final

import msgspec

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts import secrets
from cilia.contracts.gateway_secrets import TLS_ITEMS
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.names import suggest
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import ChangeAction
from cilia.contracts.recovery import SECRET
from cilia.contracts.secrets import (
    MAX_LISTED_USERS,
    MAX_SECRET_BYTES,
    MAX_SECRETS,
    ApplySecret,
    DeleteSecret,
    FetchSecrets,
    ListSecrets,
    Secret,
    SecretChanged,
    SecretsBeacon,
    SecretsFetched,
    SecretsListed,
    SecretSummary,
)
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.rules import Policy, Spec
from cilia.model.policy.engine.secret_scope import find_foreign_secret
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.replica.history import check_text
from cilia.store.replica.vault import Vault
from services.policy.resolution.informer import PolicyInformer
from services.policy.secrets.gateways import record_checks, select_for_gateway
from services.policy.secrets.store import GATEWAY_COPY, SecretStore, Snapshot, StoredSecret
from services.policy.secrets.warnings import describe_all, describe_expiry, describe_locked, describe_missing

log = logging.getLogger(__name__)

BEACON_SECONDS: Final = 1.0


class SecretRequests:
    """The secrets of a cluster. Every replica serves the calls; the leader also announces."""

    def __init__(self, bus: Bus, informer: PolicyInformer, vault: Vault) -> None:
        self._bus, self._informer, self.vault = bus, informer, vault
        self._store, self._usage = SecretStore(informer.etcd, informer.keys, vault), SecretUsage(informer)
        self._warnings: tuple[str, ...] = ()

    @property
    def warnings(self) -> tuple[str, ...]:
        """Warnings for ``cilia status``. Only the leader checks the stored secrets."""
        return (*self._warnings, *self.vault.warnings())

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **secrets.POLICY_SECRET_APPLY.handled_by(self._apply),
            **secrets.POLICY_SECRET_DELETE.handled_by(self._delete),
            **secrets.POLICY_SECRET_LIST.handled_by(self._list),
            **secrets.POLICY_SECRET_FETCH.handled_by(self._fetch),
            **self.vault.calls,
        }

    async def announce(self) -> None:
        """Send beacons and update the warnings until cancelled; without secrets, do no I/O."""
        await self._informer.ready.wait()
        is_active = True
        try:
            while True:
                if (users := await self._usage.users()) or is_active or self._informer.gateways.records:
                    snapshot = await self._store.read()
                    self._warnings = describe_all(users, snapshot.select(copies=False), time.time())
                    if is_active := bool(users or snapshot.rows or self._informer.gateways.records):
                        await self._send_beacon(snapshot.announced_version)
                await wait_for_tick(BEACON_SECONDS)
        finally:
            self._warnings = ()

    async def check_for_gateways(self) -> None:
        """Tell the loadbalancer whether gateways' secrets are usable, until cancelled."""
        await record_checks(self._informer, self._store, self._send_beacon)

    async def count_applied(self) -> dict[str, int]:
        """Return the number of secrets that users have stored, if there are any, by its kind."""
        count = sum(not is_imported(row.author) for row in (await self._store.read()).rows.values())
        return {SECRET: count} if count else {}

    async def check_policies(self, policies: Sequence[Policy]) -> dict[str, tuple[str, ...]]:
        """Return warnings about the missing secrets of some policies, by policy key."""
        named = {policy.key: secrets_in(policy.specs) for policy in policies}
        if any(named.values()):
            with suppress(Unavailable):  # the change is stored, so the request must not fail
                rows = (await self._store.read()).select(copies=False)
                return {
                    key: tuple(
                        f"secret {name} is missing{suggest(name, rows) or '; see docs/guides/secrets.md'}"
                        for name in sorted(names - rows.keys())
                    )
                    + tuple(text for name in sorted(names & rows.keys()) for text in describe_locked(rows[name]))
                    for key, names in named.items()
                }
        return {}

    async def _apply(self, request: ApplySecret) -> SecretChanged:
        check_text("author", request.author)
        check_text("source_version", request.source_version)
        if request.for_gateways:
            return await self._apply_copy(request)
        name, expires = request.secret.name, await asyncio.to_thread(_validate, request.secret)
        row = StoredSecret(request.secret, expires, request.author, request.source_version)
        snapshot = await self._store.read()
        old, warnings = snapshot.rows.get(name), tuple(describe_expiry(row, time.time()))
        _require_room(name, snapshot.select(copies=False))
        if old is not None:
            _require_same_origin(old, request.author)
            if request.must_be_new:
                raise Refused(Problem(ProblemCode.CONFLICT, f"secret {name} already exists; --replace overwrites it"))
            if (old.secret, old.source_version) == (row.secret, row.source_version):
                return SecretChanged(name, ChangeAction.UNCHANGED, warnings)
        await self._write(name, row, snapshot, request.signer)
        return SecretChanged(name, ChangeAction.CHANGED if old else ChangeAction.CREATED, warnings)

    async def _apply_copy(self, request: ApplySecret) -> SecretChanged:
        check_text("problem", request.problem)
        name = request.secret.name
        if not is_imported(request.author) or name not in self._informer.gateways.users(only_imported=True):
            raise Refused(Problem(ProblemCode.CONFLICT, f"secret {name} is not to be imported for any gateway"))
        row, snapshot = await asyncio.to_thread(_make_copy, request), await self._store.read()
        _require_room(name, snapshot.select(copies=True))
        old = snapshot.rows.get(GATEWAY_COPY + name)
        if old and row.problem and not request.problem:  # a bad renewal must not end the service
            row = msgspec.structs.replace(row, secret=old.secret, expires_seconds=old.expires_seconds)
        await self._write(GATEWAY_COPY + name, row, snapshot, request.signer)
        return SecretChanged(name, ChangeAction.CHANGED if old else ChangeAction.CREATED)

    async def _delete(self, request: DeleteSecret) -> SecretChanged:
        check_text("author", request.author)
        name, snapshot = (GATEWAY_COPY if request.for_gateways else "") + request.name, await self._store.read()
        if name not in snapshot.revisions:
            if copy := snapshot.rows.get(GATEWAY_COPY + name):
                _require_same_origin(copy, request.author)
            raise Refused(Problem(ProblemCode.NOT_FOUND, f"no secret {name!r}{suggest(name, snapshot.rows)}"))
        users = (await self._usage.users()).get(name, ())
        if name in snapshot.rows and (users or is_imported(request.author)):  # an admin may remove a leftover
            _require_same_origin(snapshot.rows[name], request.author)
        await self._write(name, None, snapshot, request.signer)
        gateways = self._informer.gateways.users().get(name, ())[:MAX_LISTED_USERS]
        lacking = (f"secret {name} is missing; it is needed by {each}" for each in gateways)
        return SecretChanged(name, ChangeAction.DELETED, (*describe_missing(name, users), *lacking))

    async def _list(self, request: ListSecrets) -> SecretsListed:
        await self._informer.reach_in_time(Revision(request.at_least))
        snapshot, access = await self._store.read(), self._informer.gateways
        rows = snapshot.select(copies=bool(request.for_gateways))
        users = dict[str, Sequence[str]](
            access.users(only_imported=True) if request.for_gateways else await self._usage.users()
        )
        if request.for_gateways is None:
            copies = snapshot.select(copies=True).items()
            # A copy does not help the policies that name the secret, so for them it stays missing.
            rows = {name: row for name, row in copies if row.secret.items and name not in users} | rows
            users |= {name: (*keys, *users.get(name, ())) for name, keys in access.users().items()}
        summaries = (_summarise(name, rows.get(name), users.get(name, ())) for name in sorted({*rows, *users}))
        return SecretsListed(tuple(summaries), bool(request.for_gateways))

    async def _fetch(self, request: FetchSecrets) -> SecretsFetched:
        snapshot, known = await self._store.read(), request.known
        if request.gateway:
            usable, missing = await select_for_gateway(self._informer, request, snapshot)
            due = {name: each for name, each in usable.items() if each[0] != known[name]}
            denied = known.keys() - usable.keys() - missing
        else:
            revisions, rows = snapshot.revisions, snapshot.select(copies=False)
            outdated = {name for name in known if name in rows and known[name] != revisions[name]}
            needed = await self._usage.needed_on(request.node, outdated)
            due = {name: (0 if rows[name].locked else revisions[name], rows[name].secret) for name in needed}
            missing, denied = known.keys() - rows.keys(), outdated - needed
        changed, postponed, size = list[tuple[int, Secret]](), list[str](), 0
        for name in sorted(due):
            size += len(msgspec.json.encode(due[name][1]))
            if changed and size > MAX_SECRET_BYTES:
                postponed.append(name)
            else:
                changed.append(due[name])
        version = snapshot.announced_version
        return SecretsFetched(version, tuple(changed), tuple(sorted(missing)), tuple(sorted(denied)), tuple(postponed))

    async def _write(self, name: str, row: StoredSecret | None, based_on: Snapshot, author: str) -> None:
        version = await self._store.write(name, row, based_on)
        log.info("%s %s secret %s", author, "stored" if row else "deleted", name)
        await self._send_beacon(version)

    async def _send_beacon(self, version: int) -> None:
        beacon = msgspec.json.encode(SecretsBeacon(version, self._usage.revision, self._informer.gateways.revision))
        with suppress(Unavailable):  # the leader's next beacon replaces it
            await self._bus.publish(self._bus.subjects.secret_changes(), beacon)


def _validate(secret: Secret) -> int | None:
    from cilia.model.http.policy_secrets import InvalidSecret, check_secret  # loads the cryptography package

    try:
        return check_secret(secret)
    except InvalidSecret as error:
        raise Refused(Problem(ProblemCode.INVALID, f"secret {secret.name}: {error}")) from None


def _make_copy(request: ApplySecret) -> StoredSecret:
    secret = request.secret
    problem = request.problem or next((f"has no item {each}" for each in TLS_ITEMS if not secret.items.get(each)), "")
    if not problem:
        try:
            return StoredSecret(secret, _validate(secret), request.author, request.source_version)
        except Refused as error:
            problem = "is invalid" + error.problem.message.removeprefix(f"secret {secret.name}")
    return StoredSecret(Secret(secret.name, {}), None, request.author, request.source_version, problem=problem)


def _require_room(name: str, stored: Collection[str]) -> None:
    if name not in stored and len(stored) >= MAX_SECRETS:
        text = f"cannot store secret {name}: a cluster has at most {MAX_SECRETS:,} secrets"
        raise Refused(Problem(ProblemCode.EXHAUSTED, text))


def _require_same_origin(row: StoredSecret, author: str) -> None:
    if is_imported(row.author) != is_imported(author):
        tool = "kubectl" if is_imported(row.author) else "'cilia secret'"
        raise Refused(
            Problem(ProblemCode.CONFLICT, f"secret {row.secret.name} is managed with {tool}; change it there")
        )


def _summarise(name: str, row: StoredSecret | None, users: Sequence[str]) -> SecretSummary:
    summary = SecretSummary(name, is_missing=row is None, users=tuple(users[:MAX_LISTED_USERS]), user_count=len(users))
    if row is None:
        return summary
    return msgspec.structs.replace(
        summary,
        items=tuple(sorted(row.secret.items)),
        expires_seconds=row.expires_seconds,
        author=row.author,
        source_version=row.source_version,
        locked=row.locked,
    )


def secrets_in(specs: Iterable[Spec]) -> set[str]:
    """Return the names of the secrets in the rules of some specs."""
    return {str(ref) for spec in specs for rule in spec.rules if rule.layer7 for ref in rule.layer7.secrets}


class SecretUsage:
    """A view of the informer's policies and endpoints."""

    def __init__(self, informer: PolicyInformer) -> None:
        self._informer = informer
        self._scanned = (0, 0)
        self._named: dict[PolicyObject, set[str]] = {}
        self._users: dict[str, list[str]] = {}
        self.revision = 0
        """Revision of the policies at which :meth:`users` last returned different names."""

    async def users(self) -> Mapping[str, Sequence[str]]:
        """Return, for each named secret, the sorted keys of the policies that name it."""
        informer = self._informer
        state = informer.ledger.start_revision, informer.ledger.newest
        if state != self._scanned:
            rows = {key: each.row for key, each in informer.stored.items() if '"secret"' in each.row.document}
            users = await informer.turns.run_unlocked(lambda: self._index(rows)) if rows else {}
            if users.keys() != self._users.keys():
                self.revision = state[1]
            self._scanned, self._users = state, users
        return self._users

    async def needed_on(self, node: NodeName, names: Set[str]) -> set[str]:
        """Return those of ``names`` that the resolved policy of a pod on the node names."""
        return await self._informer.turns.run(lambda: self._needed_on(node, names)) if names else set()

    def _index(self, rows: Mapping[str, PolicyObject]) -> dict[str, list[str]]:
        known, users = self._named, dict[str, list[str]]()
        self._named = named = {row: known[row] if row in known else self._secrets_of(row) for row in rows.values()}
        for key in sorted(rows):
            for name in named[rows[key]]:
                users.setdefault(name, []).append(key)
        return users

    def _needed_on(self, node: NodeName, names: Set[str]) -> set[str]:
        resolver, left = self._informer.resolver, set(names)
        engine = resolver.current()
        for subject in self._informer.nodes.on(node):
            # The specs are a cheap filter. Only the rows decide, because specs include dry runs.
            if left and subject in engine.subjects and left & secrets_in(spec for _, spec in engine.specs_of(subject)):
                resolved = {entry.layer7 for entry in resolver.rows.combined(subject).values() if entry.layer7}
                left -= {str(ref) for each in resolved for rule in each.rules for ref in rule.secrets}
        return set(names - left)

    def _secrets_of(self, row: PolicyObject) -> set[str]:
        shared = self._informer.resolver.current().options.shared_secret_namespaces
        policy = load_policy(row).policy
        policy = policy.with_rules(
            lambda rule: replace(rule, layer7=None) if find_foreign_secret(policy.key, rule, shared) else rule
        )
        return set() if policy.shadow else secrets_in(policy.specs)
