"""Proxy subsystem: loads HTTP and TLS rules into Envoy before connections are redirected to it.

A new policy waits at most MAX_WAIT_SECONDS for Envoy, because the policy may also revoke other
access. After that time, the BPF programs enforce the policy anyway. Until Envoy catches up,
connections that need a new Envoy listener are refused, and the node does not report the policy as
enforced.
"""

import asyncio
import math
import os
import time
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.agent import AGENT_SECRETS_WAIT, AwaitSecrets, RuleNeeds
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.dns.automaton import TooManyStates
from cilia.model.http.credentials import BadSecret, check_secrets
from cilia.model.http.files import LogSettings, ProxySettings, ProxyState, Secrets
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast, Wakeup, finishes_within
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.errors import PatternsDoNotFit
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.policy.proxied import Redirects
from services.agent.core.policy.reconciler import PolicyReconciler
from services.agent.features.proxy.listeners import ListenerTable, secrets_of
from services.agent.features.proxy.names import find_combinations, name_lists, protecting_bits
from services.agent.features.proxy.overlaps import ListenerVariants, find_listener_variants, hash_steering
from services.agent.features.proxy.process import ProxyProcess
from services.agent.features.proxy.secrets import SecretCache

MAX_WAIT_SECONDS: Final = 5.0
CHECK_SECONDS: Final = 1.0
STARTING_SECONDS: Final = 0.05
"""Time between checks while a policy waits for Envoy."""
_OVERFLOW: Final = "the HTTP or TLS rules of identity {} for one port exceed the limits, and allow nothing"
_NO_REDIRECTS: Final = Redirects()


@dataclass(slots=True)
class _SubjectState:
    """The proxied entries of a subject's newest policy, and their progress."""

    entries: Mapping[PolicyKey, PolicyEntry]
    twins: Mapping[PolicyKey, ListenerVariants]
    steering: int
    """See :func:`~.overlaps.hash_steering`."""
    redirects: Redirects | None = None
    closes_names: bool = False
    """A name can match more lists with TLS or header actions than any listener has."""
    is_sent: bool = False
    """Envoy has seen the listeners, but may have rejected some."""
    is_confirmed: bool = False

    @property
    def policies(self) -> set[Layer7]:
        return {entry.layer7 for entry in self.entries.values() if entry.layer7}


class ProxySubsystem(Subsystem):
    """Implements ``ProxyRules`` for the policy reconciler."""

    def __init__(
        self, config: Config, kernel: Kernel, bus: Bus, policy: PolicyReconciler, pods: EndpointSubsystem
    ) -> None:
        self._config, self._kernel, self._pods, self._changed = config, kernel, pods.endpoints, policy.proxy_changed
        self._wakeup, self._synced = Wakeup(), Broadcast()
        self.awaiting_secrets = AsyncSignal[AwaitSecrets]()
        """Other users of secrets delay the response to ``secrets-wait`` here."""
        self._leaving: set[str] = set()
        self._process = ProxyProcess(config)
        known = self._process.written
        self._table = ListenerTable(known.listeners if known else ())
        named = secrets_of(each.policy for each in self._table.listeners())
        self._secrets = SecretCache(bus, config.node, known.secrets if known else {}, self._wakeup.set, named)
        self._subjects: dict[Identity, _SubjectState] = {}
        self._steering: dict[Identity, int] = {}
        """The steering of each subject's policy in the kernel. It is unknown after a restart."""
        self._failing_since: float | None = None
        self._is_overdue = False
        self._grace_seconds = math.inf
        self._enforced_secrets: Secrets | None = None
        for subject in self._table.subjects().difference(policy.slot_identities().values()):  # gone from the kernel
            self.mark_enforced(subject)
        self._update_wanted_secrets()
        policy.proxy = self
        policy.obstacle_finders.append(self.find_obstacles)
        pods.endpoints.changing.subscribe(lambda _, pod: self._wakeup.set() if pod.audit else None)
        pods.lifecycle.before_deletion.subscribe(lambda pod: self.close_connections(pod.addresses))

    def set_pending(self, subject: Identity, entries: Mapping[PolicyKey, PolicyEntry], /) -> None:
        """Register the entries of a subject's next policy."""
        if not entries and subject not in self._subjects:
            return
        twins, steering = find_listener_variants(entries), hash_steering(entries)
        entries = {key: entries[key] for key in twins}
        known = self._subjects.get(subject)
        if known and not entries:
            del self._subjects[subject]
            self._table.assign(subject, {}, {})
        elif (
            known
            and (known.entries, known.twins) == (entries, twins)
            and (known.is_confirmed or known.steering == steering)
        ):
            known.steering = steering
        elif entries:
            self._subjects[subject] = fresh = _SubjectState(entries, twins, steering)
            self._secrets.renew(secrets_of(fresh.policies) - secrets_of(known.policies if known else ()))
            self._wakeup.set()

    def redirects(self, subject: Identity, /) -> Redirects | None:
        """Return what to write to the kernel, or None while that must wait for Envoy."""
        if not (known := self._subjects.get(subject)):
            return _NO_REDIRECTS
        return known.redirects if known.is_sent or self._is_overdue else None

    def is_confirmed(self, subject: Identity, /) -> bool:
        """Return True if Envoy has confirmed the rules of a subject's next policy."""
        return subject not in self._subjects or self._subjects[subject].is_confirmed

    def mark_enforced(self, subject: Identity, /) -> None:
        """Note that the kernel enforces a subject's next policy."""
        if known := self._subjects.get(subject):
            self._steering[subject] = known.steering
        else:
            self._steering.pop(subject, None)
        if self._table.mark_enforced(subject, time.monotonic()):
            self._wakeup.set()

    async def close_connections(self, addresses: Iterable[str]) -> None:
        """Close Envoy's connections for a pod, while its packets can still leave the node.

        Otherwise the clients would hang if the server has not closed, or if Envoy is slow.
        """
        if not self._process.written or self._failing_since is not None:
            return
        self._leaving |= (leaving := set(filter(None, addresses)))
        self._wakeup.set()
        try:
            await finishes_within(CHECK_SECONDS, self._synced.wait_until(lambda: self._leaving.isdisjoint(leaving)))
        finally:
            self._leaving -= leaving

    def loops(self) -> dict[str, Loop]:
        """Return the loops. Both sleep while the node has no such rules."""
        return {"proxy": self._run, "secrets": self._secrets.run}

    def calls(self) -> Calls:
        """Return the call behind ``cilia secret --wait``."""
        return AGENT_SECRETS_WAIT.handled_by(self._await_secrets)

    async def _await_secrets(self, request: AwaitSecrets) -> Empty:
        await self.awaiting_secrets.emit(request)
        if names := set(map(str, self._table.secrets_in_use())).intersection(request.names):
            try:
                async with asyncio.timeout(request.timeout_seconds):
                    await self._secrets.refresh(names)
                    await self._synced.wait_until(lambda: self._enforced_secrets == self._current_secrets())
            except TimeoutError:
                raise Unavailable("Envoy", self._process.problem or "it has not loaded the secrets in time") from None
            stored = names & self._secrets.values().keys()  # a deleted secret is meant to be missing
            for known in self._subjects.values():
                if problem := self._find_bad_secret(known, stored):
                    raise Refused(Problem(ProblemCode.INVALID, problem))
        return Empty()

    async def find_obstacles(self, needs: RuleNeeds) -> dict[Identity, str]:
        """Return the identities whose HTTP or TLS rules do not work, each with the reason."""
        found, secrets = {}, set(needs.secrets)
        for subject, known in self._subjects.items():
            is_closed = not self._process.closed.isdisjoint(self._table.ids_of(subject))
            if not known.is_confirmed or (needs.envoy and (is_closed or self._failing_since is not None)):
                found[subject] = f"HTTP and TLS rules wait for Envoy: {self._process.problem or 'it is loading them'}"
            elif needs.envoy and not all(policy.rules for policy in known.policies):
                found[subject] = _OVERFLOW.format(subject)
            elif problem := self._find_bad_secret(known, secrets):
                found[subject] = problem
        return found

    def _find_bad_secret(self, known: _SubjectState, names: Set[str]) -> str:
        try:
            for rule in {rule for policy in known.policies for rule in policy.rules} if names else ():
                check_secrets(rule, self._enforced_secrets or {}, names)
        except BadSecret as error:
            return str(error)
        return ""

    def warnings(self) -> Iterable[str]:
        """Return why HTTP and TLS rules do not work."""
        if self._is_overdue:
            yield f"ports with HTTP or TLS rules are closed, or keep their previous rules: {self._process.problem}"
        elif self._failing_since is None:
            yield self._process.problem
        yield from self._secrets.problems()
        for subject, known in self._subjects.items():
            if not all(policy.rules for policy in known.policies):
                yield _OVERFLOW.format(subject)
            if known.closes_names:
                yield (
                    f"the toFQDNs lists of identity {subject} overlap in too many ways, so connections to a name that "
                    "matches many lists are closed if they would miss TLS or header actions; use narrower patterns"
                )

    def register_metrics(self, metrics: Metrics) -> None:
        """Export the number of listeners, and whether Envoy works."""
        metrics.gauge("proxy_listeners", "Envoy listeners for HTTP and TLS rules", lambda: len(self._table.listeners()))
        metrics.gauge("proxy_heap_bytes", "memory that Envoy has allocated", lambda: self._process.usage.heap_bytes)
        metrics.gauge(
            "proxy_limited",
            "clients and pods that have used up their share of Envoy",
            lambda: self._process.usage.limited,
        )
        metrics.gauge(
            "proxy_failing",
            "1 if Envoy does not enforce the current rules",
            lambda: int(self._is_overdue or bool(self._process.closed)),
        )

    async def _run(self) -> None:
        while True:
            await self.reconcile()
            if self._failing_since is not None:
                await self._wakeup.wait(CHECK_SECONDS if self._is_overdue else STARTING_SECONDS)
            elif self._process.written or self._process.has_child:
                await self._wakeup.wait(min(CHECK_SECONDS, self._grace_seconds))
            else:
                await self._wakeup.wait(None)

    async def reconcile(self) -> None:
        """Bring Envoy up to date once."""
        started = time.monotonic()
        waiting = {subject: each for subject, each in self._subjects.items() if not each.is_confirmed}
        for subject, each in (fresh := [item for item in waiting.items() if item[1].redirects is None]):
            if secrets := secrets_of(each.policies):
                self._update_wanted_secrets()
            if self._secrets.are_settled(secrets):
                await self._assign_listeners(subject, each)
        is_abandoned = self._is_overdue and not self._table.subjects()
        if self._table.expire(started, self._table.retiring(started) if is_abandoned else self._process.idle) or fresh:
            self._update_wanted_secrets()
        if fresh and self._is_overdue:
            self._changed()  # the kernel need not wait for another attempt
        self._grace_seconds = self._table.end_grace_periods(time.monotonic())
        state, up_to_date = self._desired_state(), set(filter(self._table.is_up_to_date, waiting))
        is_enforced = await self._process.sync(state)
        self._enforced_secrets = state.secrets if is_enforced else None
        self._leaving.difference_update(state.leaving)
        self._synced.notify()
        if is_enforced:
            self._failing_since = None
            self._table.confirm(state.listeners)
            for subject, each in waiting.items():
                each.is_sent = each.redirects is not None
                is_open = self._process.closed.isdisjoint(self._table.ids_of(subject))
                each.is_confirmed = each.is_sent and is_open and subject in up_to_date
        elif self._failing_since is None:
            self._failing_since = started
        since = self._failing_since
        self._is_overdue = since is not None and time.monotonic() - since >= MAX_WAIT_SECONDS
        if waiting:
            self._changed()

    async def _assign_listeners(self, subject: Identity, known: _SubjectState) -> None:
        try:
            lists = set(map(name_lists, known.policies)) - {()}
            names = {each: await asyncio.to_thread(find_combinations, each) for each in lists}
        except TooManyStates as error:
            known.redirects = Redirects(refusal=PatternsDoNotFit(subject, str(error)))
            return
        if self._subjects.get(subject) is known:
            moves_peers = self._steering.get(subject) != known.steering
            known.redirects = self._table.assign(subject, known.entries, names, known.twins, moves_peers=moves_peers)
            protecting = filter(protecting_bits, known.policies)
            known.closes_names = not all(names[name_lists(each)].covers_each_name for each in protecting)

    def _update_wanted_secrets(self) -> None:
        coming = (policy for each in self._subjects.values() if each.redirects is None for policy in each.policies)
        self._secrets.set_wanted(secrets_of([*coming, *(each.policy for each in self._table.listeners())]))

    def _current_secrets(self) -> Secrets:
        return self._secrets.unfetched() | self._secrets.values()

    def _desired_state(self) -> ProxyState:
        config, proxy = self._config, self._config.proxy
        settings = ProxySettings(
            envoy=os.path.abspath(proxy.envoy) if os.sep in proxy.envoy else proxy.envoy,
            workers=proxy.workers,
            max_connections=proxy.max_connections,
            max_memory_mib=proxy.max_memory_mib,
            versions=config.versions,
            pin_directory=os.path.abspath(config.pin_directory),
            ingress_block=config.block,
            mtu_bytes=self._kernel.devices.mtu_bytes,
            log=LogSettings(enabled=proxy.flows, query=proxy.flow_query, headers=proxy.flow_headers),
        )
        listeners = self._table.listeners({pod.identity for pod in self._pods if pod.audit})
        return ProxyState(
            generation=0,
            settings=settings,
            listeners=listeners,
            secrets=self._current_secrets(),
            leaving=tuple(sorted(self._leaving)),
            retiring=self._table.retiring(time.monotonic()),
        )


def open_proxy(core: Core, group: Group) -> ProxySubsystem:
    """Open the feature."""
    return group.add(ProxySubsystem(core.config, core.kernel, core.bus, core.policy.reconciler, core.endpoints))
