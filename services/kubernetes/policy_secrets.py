"""Copies the Secrets that policies name to the policy component, which gives them to the nodes.

Each Secret has its own watch. Nothing is read until the policy component announces that secrets are
in use.
"""

import asyncio
import logging
from collections.abc import Collection, Set
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts import secrets
from cilia.contracts.keys import Keys
from cilia.contracts.messages import ProblemCode
from cilia.contracts.origins import is_imported
from cilia.contracts.principals import Role
from cilia.contracts.secrets import ApplySecret, DeleteSecret, ListSecrets, Secret, SecretsBeacon, SecretSummary
from cilia.model.shares import Shares
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from services.kubernetes.api.client import Client
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.secrets import ApiSecret, SecretReader
from services.kubernetes.term import Term

log = logging.getLogger(__name__)

MAX_WATCHED: Final = 256
"""Maximum number of Secrets imported from Kubernetes. Each needs a connection to the API server."""
MAX_WARNINGS: Final = 10
RETRY_SECONDS: Final = 1.0


def choose_watched(wanted: Collection[SecretSummary], limit: int) -> set[str]:
    """Return the imported Secrets, and the new ones for which their users' namespaces have room."""
    imported = {each.name: each.users[0] for each in wanted if each.items or each.locked}
    shares = Shares(limit, imported.values())
    return {each.name for each in wanted if each.name in imported or shares.take(each.users[0])}


class PolicySecrets:
    """The leader's importer of Secrets.

    Args:
        readable: The Secrets that may be imported, each ``namespace/name`` or ``namespace/*``.
    """

    for_gateways = False

    def __init__(self, bus: Bus, client: Client, readable: Collection[str]) -> None:
        self._bus, self._secrets = bus, SecretReader(client, readable)
        self._wakeup = Wakeup()
        self._beacon: SecretsBeacon | None = None
        self._policies = 0
        self._copied = 0
        """Revision of the latest policies whose Secrets are all copied, absent or refused."""
        self._watches: dict[str, tuple[Reflector[ApiSecret], asyncio.Task[None]]] = {}
        self._problems: dict[str, str] = {}
        self._invalid: dict[str, str] = {}  # name -> source version that was refused

    @property
    def warnings(self) -> tuple[str, ...]:
        """Warnings for ``cilia status``."""
        problems = self._problems | {name: each.problem for name, (each, _) in self._watches.items() if each.problem}
        return tuple(f"Secret {name} is not imported: {problems[name]}" for name in sorted(problems)[:MAX_WARNINGS])

    async def run(self) -> None:
        """Import until cancelled."""
        subscription = await self._bus.subscribe(self._bus.subjects.secret_changes(), self._receive_beacon)
        try:
            async with asyncio.TaskGroup() as group:
                is_done = True
                while True:
                    await self._wakeup.wait(None if is_done else RETRY_SECONDS)
                    is_done = await self._reconcile(group)
        finally:
            self._beacon, self._watches, self._problems, self._invalid = None, {}, {}, {}
            await self._bus.unsubscribe(subscription)

    async def wait_for_sync(self, keys: Keys, term: Term) -> None:
        """Wait until the Secrets of the policies that etcd has now are imported."""
        revision = await term.etcd.put(keys.progress(Role.KUBERNETES), b"")
        while self._copied < revision:
            self._policies = max(self._policies, revision)
            self._wakeup.set()
            await asyncio.sleep(RETRY_SECONDS / 4)

    @property
    def _max_watched(self) -> int:
        return MAX_WATCHED

    async def _receive_beacon(self, message: Msg) -> None:
        beacon = msgspec.json.decode(message.data, type=SecretsBeacon)
        if beacon != self._beacon:
            self._beacon, self._policies = beacon, max(self._policies, beacon.policies, beacon.gateways)
            self._wakeup.set()

    async def _reconcile(self, group: asyncio.TaskGroup) -> bool:
        """Make the stored copies match the API server. Return True if no retry is needed."""
        revision = self._policies
        try:
            listed = await self._bus.call(secrets.POLICY_SECRET_LIST, ListSecrets(revision, self.for_gateways))
        except (Refused, Unavailable) as error:
            log.warning("failed to list the secrets that are in use, will retry: %s", error)
            self._policies = self._beacon.policies if self._beacon else 0  # etcd may have been replaced
            return False
        known = listed.secrets if listed.for_gateways == self.for_gateways else ()
        managed = [each for each in known if each.is_missing or is_imported(each.author)]
        wanted = [each for each in managed if each.users and self._secrets.may_read(each.name)]
        self._watch_only(choose_watched(wanted, self._max_watched), group)
        problems = {}
        is_complete = all(each.complete.is_set() for each, _ in self._watches.values())
        for each in managed:
            try:
                problems[each.name] = await self._copy_secret(each)
            except (Refused, Unavailable) as error:
                problems[each.name], is_complete = str(error), False
        if is_complete:
            self._copied = revision
        self._problems = {name: text for name, text in problems.items() if text}
        return not self._problems

    def _watch_only(self, names: Set[str], group: asyncio.TaskGroup) -> None:
        for name in self._watches.keys() - names:
            self._watches.pop(name)[1].cancel()
            self._invalid.pop(name, None)
        for name in names - self._watches.keys():
            reflector = self._secrets.reflector(name)
            self._watches[name] = reflector, group.create_task(self._watch_secret(reflector))

    async def _watch_secret(self, reflector: Reflector[ApiSecret]) -> None:
        with reflector.subscribe(lambda _: self._wakeup.set()):
            async with asyncio.TaskGroup() as group:
                group.create_task(reflector.run())
                await reflector.complete.wait()
                self._wakeup.set()  # the Secret may be absent

    async def _copy_secret(self, stored: SecretSummary) -> str:
        """Update or delete the copy of one Secret. Return why it is not imported, if it is not."""
        name = stored.name
        if name not in self._watches:
            if not stored.is_missing:
                await self._bus.call(secrets.POLICY_SECRET_DELETE, DeleteSecret(name, Role.KUBERNETES))
            if not stored.users:
                return ""
            is_readable = self._secrets.may_read(name)
            over = f"the limit is {MAX_WATCHED} Secrets, and the namespace of {stored.users[0]} has used its share"
            return over if is_readable else "add it to the Helm value policySecrets"
        reflector, _ = self._watches[name]
        if (found := reflector.objects.get(name)) is not None:
            version = f"{found.metadata.uid}/{found.metadata.resource_version}"
            request = ApplySecret(Secret(name, found.data or {}), Role.KUBERNETES, source_version=version)
            return "" if version == stored.source_version else await self._apply(request)
        if not reflector.complete.is_set():
            return reflector.problem
        if not stored.is_missing and await reflector.is_gone(name):
            await self._bus.call(secrets.POLICY_SECRET_DELETE, DeleteSecret(name, Role.KUBERNETES))
        return "it does not exist"

    async def _apply(self, request: ApplySecret) -> str:
        name = request.secret.name
        if self._invalid.get(name) == request.source_version and name in self._problems:
            return self._problems[name]
        try:
            await self._bus.call(secrets.POLICY_SECRET_APPLY, request)
        except Refused as error:
            if error.problem.code in (ProblemCode.BUSY, ProblemCode.UNAVAILABLE, ProblemCode.INTERNAL):
                raise
            if error.problem.code is ProblemCode.INVALID:
                self._invalid[name] = request.source_version
            return error.problem.message.removeprefix(f"secret {name}: ")
        return ""
