"""Caches the secrets that this node's HTTP and TLS rules refer to.

Every second, the policy component broadcasts a version number that covers all secrets. The cache
requests the changes whenever that number differs from its own. A lost broadcast therefore delays an
update by only a second.

A node that needs no secret does not use NATS for this.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.layer7 import SecretRef
from cilia.contracts.secrets import POLICY_SECRET_FETCH, FetchSecrets, SecretsBeacon, SecretsFetched
from cilia.model.http.files import Secrets
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.errors import Refused, Unavailable

log = logging.getLogger(__name__)

REQUEST_SECONDS: Final = 2.0
LAG_SECONDS: Final = 2.0
"""Time for which a denial is retried before it counts as a failure. The replica that responds may
not have seen a new pod or policy yet.
"""


class SecretCache:
    """The wanted secrets. A value is dropped only if it is unwanted or certainly deleted.

    Args:
        known: Values from before the agent's restart.
        changed: Called when :meth:`values`, :meth:`are_settled` or :meth:`problems` may differ.
        named: Secrets that the previous agent wanted. Those not in ``known`` did not exist.
        gateway: ID of the gateway whose replicas need the secrets; empty if rules need them.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        known: Secrets,
        changed: Callable[[], None],
        named: Iterable[SecretRef] = (),
        *,
        gateway: str = "",
    ) -> None:
        self._bus, self._node, self._changed = bus, node, changed
        self._gateway = gateway
        self._values = {name: items for name, items in known.items() if items}
        self._wanted: dict[str, int] = {}  # name -> revision of its value, or 0
        self._failures: dict[str, str] = {}
        self._missing = set(map(str, named)) - known.keys()
        self._doubtful: set[str] = set()
        self._denied_since: dict[str, float] = {}
        self._version: int | None = None  # None while a response is outstanding
        self._wakeup, self._fetched = Wakeup(), Broadcast()
        self._requests = 0
        self._confirmed: dict[str, int] = {}  # name -> number of the last request that got its state
        self._backoff = Backoff(0.02, 5.0)

    def set_wanted(self, refs: Iterable[SecretRef]) -> None:
        """Replace the set of wanted secrets, and forget all others."""
        names = set(map(str, refs))
        if names != self._wanted.keys():
            self._backoff.reset()
            self._wakeup.set()
        self._wanted = {name: self._wanted.get(name, 0) for name in names}
        self._doubtful &= names
        self._missing &= names
        for each in (self._values, self._failures, self._denied_since, self._confirmed):
            for name in each.keys() - names:
                del each[name]
        self._fetched.notify()

    def renew(self, refs: Iterable[SecretRef]) -> None:
        """Treat secrets as unsettled until the next response. They may be outdated, because the
        node is refused the secrets of listeners that only linger.
        """
        if names := self._wanted.keys() & map(str, refs):
            self._doubtful |= names
            self._denied_since = {name: since for name, since in self._denied_since.items() if name not in names}
            self._backoff.reset()
            self._wakeup.set()

    async def refresh(self, names: Set[str]) -> None:
        """Wait until a new request has fetched some secrets. The caller must set a timeout."""
        last = self._requests
        self._wakeup.set()
        await self._fetched.wait_until(
            lambda: all(self._confirmed.get(each, 0) > last for each in self._wanted.keys() & names)
        )

    def are_settled(self, refs: Iterable[SecretRef]) -> bool:
        """Return True if each secret has a value, is missing, or could not be fetched."""
        return ((self._values.keys() | self._failures.keys()) - self._doubtful).issuperset(map(str, refs))

    def get(self, name: str) -> Mapping[str, bytes] | None:
        """Return a secret's items: empty if it does not exist, and None if that is not known."""
        return self._values.get(name, {} if name in self._missing else None)

    def values(self) -> Secrets:
        """Return the secrets that have a value."""
        return dict(sorted(self._values.items()))

    def unfetched(self) -> Secrets:
        """Return the secrets that may exist but have not been fetched, without items.

        Their rules then allow nothing, whereas a missing secret may have an inline substitute.
        """
        return {name: {} for name in self._wanted.keys() - self._values.keys() - self._missing}

    def problems(self) -> tuple[str, ...]:
        """Return a sentence for each wanted secret that has settled without a value."""
        return tuple(f"secret {name} {reason}" for name, reason in sorted(self._failures.items()))

    async def run(self) -> None:
        """Keep the values current until cancelled."""
        while True:
            await self._wakeup.wait()
            if self._wanted:
                await self._watch_secrets()

    async def _watch_secrets(self) -> None:
        subscription = None
        try:
            while self._wanted:
                if subscription is None and self._bus.connected:
                    subscription = await self._bus.subscribe(self._bus.subjects.secret_changes(), self._on_beacon)
                if await self._fetch() and subscription is not None:
                    self._backoff.reset()
                    await self._wakeup.wait()
                else:
                    await self._wakeup.wait(self._backoff.next_seconds())
        finally:
            if subscription is not None:
                await self._bus.unsubscribe(subscription)

    async def _on_beacon(self, message: Msg) -> None:
        if msgspec.json.decode(message.data, type=SecretsBeacon).version != self._version:
            self._wakeup.set()

    async def _fetch(self) -> bool:
        """Ask for changes once. Return True if nothing is left to ask for."""
        request, self._version = FetchSecrets(self._node, dict(self._wanted), self._gateway), None
        before = dict(self._values), dict(self._failures)
        doubtful = set(self._doubtful)
        self._requests += 1
        try:
            self._on_reply(reply := await self._bus.call(POLICY_SECRET_FETCH, request, timeout=REQUEST_SECONDS))
            self._doubtful -= doubtful.difference(reply.denied, reply.postponed)
            self._confirmed |= dict.fromkeys(request.known.keys() - {*reply.denied, *reply.postponed}, self._requests)
            self._fetched.notify()
        except (Refused, Unavailable) as error:
            if not self._backoff.failures:
                log.warning("failed to fetch secrets from the policy component, will retry: %s", error)
            for name in request.known:
                self._fail(name, f"could not be fetched: {error}")
        if doubtful or before != (self._values, self._failures):
            self._changed()
        return self._version is not None

    def _on_reply(self, reply: SecretsFetched) -> None:
        for revision, secret in reply.changed:
            if secret.name in self._wanted:
                self._values[secret.name], self._wanted[secret.name] = secret.items, revision
                self._failures.pop(secret.name, None)
                self._backoff.reset()
        for name in self._wanted.keys() & reply.missing:
            self._values.pop(name, None)
            self._wanted[name] = 0
            self._missing.add(name)
            self._fail(name, "does not exist; see 'cilia secret list'")
        now = asyncio.get_running_loop().time()
        self._denied_since = {name: self._denied_since.get(name, now) for name in self._wanted.keys() & reply.denied}
        for name, since in self._denied_since.items():
            if now - since >= LAG_SECONDS:
                self._fail(name, "was refused, because the policy component knows no pod on this node that needs it")
        if not reply.denied and not reply.postponed:
            self._version = reply.version

    def _fail(self, name: str, reason: str) -> None:
        self._doubtful.discard(name)
        if name in self._wanted and name not in self._values:
            self._failures[name] = reason
