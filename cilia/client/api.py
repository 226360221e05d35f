"""The public Python client: connect, apply, wait, watch and flows.

docs/reference/python-client.md describes it. The names in ``__all__`` are stable.
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace

from cilia.bus import Bus, BusConfig, connect_bus
from cilia.client.session import CHANGE_SECONDS
from cilia.contracts.calls import Call
from cilia.contracts.flow_events import Flow, FlowFilter, ObserveFlows
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.loadbalancer import LOADBALANCER_APPLY, ApplyServices, ServicesChanged
from cilia.contracts.messages import ProblemCode
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies, PoliciesChanged, PolicyChange
from cilia.contracts.realisation import LOADBALANCER_WAIT, POLICY_WAIT, SERVICE_KEYS, Realised, WaitRealised
from cilia.contracts.watches import Item, Update, Watch
from cilia.flows.relay.live import observe
from cilia.flows.selection import Selection, size_problem
from cilia.manifests.documents import Field
from cilia.model.balancing.manifests import ServiceManifests
from cilia.model.policy.language.manifests import Manifests, PolicyManifests
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import BadConfig, BadInput, Failure, Refused, Unavailable
from cilia.runtime.net.identify import identify

__all__ = ["Applied", "BadConfig", "BadInput", "Client", "Failure", "NotEnforced", "Refused", "Unavailable", "connect"]

log = logging.getLogger(__name__)

T = TypeVar("T", bound=Item)

_REPLY_SECONDS: Final = 5.0
"""Time allowed for a reply, beyond the wait that its request asks for."""
_TEMPORARY: Final = (ProblemCode.BUSY, ProblemCode.UNAVAILABLE)


@dataclass(frozen=True, slots=True)
class Applied:
    """Result of :meth:`Client.apply`: the reply of each component that received objects."""

    policies: PoliciesChanged | None
    services: ServicesChanged | None
    dry_run: bool

    @property
    def changes(self) -> tuple[PolicyChange, ...]:
        """The key and the action of each object."""
        return tuple(change for each in (self.policies, self.services) if each for change in each.changes)


class NotEnforced(Failure):
    """A change is stored, but some nodes have not applied it in time."""

    def __init__(self, realised: Realised) -> None:
        details = [*(f"{node} is late" for node in realised.stragglers), *realised.reasons]
        super().__init__("; ".join([f"revision {realised.revision} is not enforced yet", *details]))
        self.realised = realised


class Client:
    """A connection to a cluster, from :func:`connect`.

    Attributes:
        bus: Sends any other call of :mod:`cilia.contracts`.
        author: The name under which changes are recorded.
    """

    def __init__(self, bus: Bus, author: str) -> None:
        self.bus = bus
        self.author = author

    async def apply(
        self, text: str, *, namespace: str = "default", message: str = "", dry_run: bool = False
    ) -> Applied:
        """Store the objects in YAML or JSON text: first all policies, and then all other objects.

        Raises:
            BadInput: The text is invalid. Nothing is stored.
            Refused, Unavailable: The policies may be stored. It is safe to repeat the call.
        """
        texts, bus, author = split_by_owner(text, namespace), self.bus, self.author
        if len(texts) > 1 and not dry_run:  # the components share no transaction
            await self.apply(text, namespace=namespace, dry_run=True)
        policies = services = None
        if found := texts.get(POLICY_APPLY.component):
            request = ApplyPolicies(found, author=author, message=message, dry_run=dry_run)
            policies = await bus.call(POLICY_APPLY, request, timeout=CHANGE_SECONDS)
        if found := texts.get(LOADBALANCER_APPLY.component):
            others = ApplyServices(found, author=author, message=message, dry_run=dry_run)
            services = await bus.call(LOADBALANCER_APPLY, others, timeout=CHANGE_SECONDS)
        return Applied(policies, services, dry_run)

    async def wait(self, applied: Applied, *, timeout: float = 30.0) -> None:
        """Wait until all affected nodes enforce a change.

        Raises:
            NotEnforced: ``timeout`` seconds have passed.
            BadInput: The change was a dry run.
        """
        if applied.dry_run:
            raise BadInput("wait", "a dry run has stored nothing to wait for")
        deadline = asyncio.get_running_loop().time() + timeout
        for call, changed in ((POLICY_WAIT, applied.policies), (LOADBALANCER_WAIT, applied.services)):
            if changed:
                keys = tuple(each.key for each in changed.changes)
                realised = await self._wait(call, WaitRealised(changed.revision, keys=keys), deadline)
                if services := tuple(key for key in keys if key.startswith(SERVICE_KEYS)):  # for toServices rules
                    await self._wait(POLICY_WAIT, WaitRealised(realised.revision, keys=services), deadline)

    async def _wait(self, call: Call[WaitRealised, Realised], request: WaitRealised, deadline: float) -> Realised:
        clock = asyncio.get_running_loop().time
        while True:
            seconds = min(request.timeout_seconds, max(deadline - clock(), 0.5))
            try:
                bounded = replace(request, timeout_seconds=seconds)
                realised = await self.bus.call(call, bounded, timeout=seconds + _REPLY_SECONDS)
            except (Refused, Unavailable) as error:
                _require_temporary(error)
                realised = Realised(request.revision, False, reasons=(str(error),))
            if realised.complete:
                return realised
            if clock() >= deadline:
                raise NotEnforced(realised)
            await asyncio.sleep(0.2)

    async def watch(
        self,
        call: Call[Watch, Update[T]],
        *,
        namespace: str = "",
        name: str = "",
        node: str = "",
        labels: str = "",
        cursor: str = "",
    ) -> AsyncGenerator[Update[T], None]:
        """Yield the pages of a list, and then each change. Outages are logged and waited out.

        Args:
            call: One of :mod:`cilia.contracts.watches`, such as ``WATCH_PODS``.
            cursor: Resume after the update that had this cursor.

        Raises:
            Refused: A filter or the cursor is invalid, or NATS does not permit the call.
        """
        request = Watch(cursor=cursor, namespace=namespace, name=name, node=node, labels=labels, wait_seconds=0)
        backoff, more = Backoff(0.1, 2.0), True
        while True:
            try:
                update = await self.bus.call(call, request, timeout=request.wait_seconds + _REPLY_SECONDS)
            except (Refused, Unavailable) as error:
                _require_temporary(error)
                log.log(
                    logging.DEBUG if backoff.failures else logging.WARNING, "failed to watch, will retry: %s", error
                )
                await backoff.sleep()
                continue
            backoff.reset()
            if update.reset or update.items or update.deleted or update.more != more:
                yield update
            request, more = replace(request, cursor=update.cursor, wait_seconds=Watch().wait_seconds), update.more

    async def list(
        self, call: Call[Watch, Update[T]], *, namespace: str = "", name: str = "", node: str = "", labels: str = ""
    ) -> dict[str, T]:
        """Return the objects at one revision, by key. Like :meth:`watch`, it waits out outages."""
        found: dict[str, T] = {}
        async with aclosing(self.watch(call, namespace=namespace, name=name, node=node, labels=labels)) as updates:
            async for update in updates:
                update.apply_to(found)
                if not update.more:
                    break
        return found

    async def flows(self, *filters: FlowFilter, rate: int = 1000) -> AsyncGenerator[Flow, None]:
        """Yield the live flows that match any filter; all flows without one. Losses are logged.

        Args:
            rate: Maximum number of flows per second from each node.

        Raises:
            BadInput: A filter is invalid.
        """
        wanted = ObserveFlows(filters or (FlowFilter(),), rate=rate)
        try:
            Selection(wanted)
        except ValueError as error:
            raise BadInput("filters", str(error)) from error
        if problem := size_problem(wanted):
            raise BadInput("filters", problem)
        async with observe(self.bus, wanted) as backlog:
            while True:
                if (batch := await backlog.get()) is None:
                    continue
                if batch.is_refused:
                    log.warning("%s sends no flows, because it has too many observers; will retry", batch.node)
                if missed := batch.lost + batch.limited + batch.skipped:
                    log.warning("missed %d events of %s", missed, batch.node)
                for flow in batch.flows:
                    yield flow


@asynccontextmanager
async def connect(
    urls: str | Sequence[str] = (), *, tls: str | Path = "", cluster: str = "", timeout: float = 10.0
) -> AsyncIterator[Client]:
    """Connect for the duration of the block. The connection is restored whenever it breaks.

    Args:
        urls: The NATS servers; by default ``CILIA_NATS_URLS``.
        tls: Directory with ``ca.crt``, ``tls.crt`` and ``tls.key``; by default ``CILIA_TLS``.
        cluster: The cluster's name; by default ``CILIA_CLUSTER``, or else ``local``.

    Raises:
        BadConfig: There is no URL, or the credentials are unreadable.
        Unavailable: No server accepted the client within ``timeout`` seconds.
    """
    urls, tls = urls or os.environ.get("CILIA_NATS_URLS", ""), tls or os.environ.get("CILIA_TLS", "")
    if not urls:
        raise BadConfig("CILIA_NATS_URLS", "", source="environment", reason="it is not set; see 'cilia credentials'")
    servers = tuple(map(str.strip, urls.split(",") if isinstance(urls, str) else urls))
    config = BusConfig(urls=servers, tls=Path(tls) if tls else None, connect_seconds=timeout)
    principal, cluster = identify(config.credentials), cluster or os.environ.get("CILIA_CLUSTER") or "local"
    async with connect_bus(config, cluster=cluster, name=str(principal)) as bus:
        yield Client(bus, principal.name)


def _require_temporary(error: Refused | Unavailable) -> None:
    if isinstance(error, Refused) and error.problem.code not in _TEMPORARY:
        raise error


class _Documents(Manifests[str]):
    noun = "Cilia object"
    kinds = KINDS

    def parse(self, at: Field) -> tuple[str, str]:
        is_policy = at.mapping().require("kind").one_of(tuple(KINDS)) in PolicyManifests.kinds
        reader: PolicyManifests | ServiceManifests = (PolicyManifests if is_policy else ServiceManifests)(
            self.namespace
        )
        key, parsed = reader.parse(at)
        return key, parsed.document

    def is_foreign(self, kind: str) -> bool:
        return False


def split_by_owner(text: str, namespace: str) -> dict[str, str]:
    """Return a ``List`` in JSON for each component that stores some of the text's objects.

    Raises:
        BadInput: The text has no object, or an object is invalid or of an unknown kind.
    """
    found, owned = _Documents(namespace), dict[str, list[str]]()
    found.read("text", text)
    if found.errors or not found.objects:
        raise BadInput("apply", "; ".join(map(str, found.errors)) or "the text has no objects")
    for warning in found.warnings:
        log.warning("%s", warning)
    for key, document in found.objects.items():
        owned.setdefault(KINDS[kind_of(key)].owner, []).append(document)
    return {owner: f'{{"kind":"List","items":[{",".join(documents)}]}}' for owner, documents in owned.items()}
