"""Encryption subsystem: turns WireGuard on or off on this node, and rotates its keys.

The ipam component leads all nodes through each such change in steps. This subsystem applies and
acknowledges each step, and publishes the node's WireGuard public keys.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts import encryption
from cilia.contracts.encryption import NodeEncryption, Phase, Plan, PublishKeys, SyncEncryption
from cilia.contracts.ipam import Registered
from cilia.contracts.messages import Empty
from cilia.contracts.tables import WireguardKey
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.netlink.rtnetlink import HEADER
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.encryption import LOST_PLAN, write_plan
from services.agent.base.datapath.netlink.notifications import Monitor, Subject
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.endpoint.store import Pod
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.routes.table import RT_TABLE_MAIN
from services.agent.features.encryption.coverage import read_coverage, write_coverage
from services.agent.features.encryption.datapath import Datapath
from services.agent.features.encryption.desired import has_missed_a_key
from services.agent.features.encryption.reconciler import MAX_NAMED, EncryptionReconciler
from services.agent.features.encryption.sources import PeerSources
from services.agent.features.encryption.trial import TrialRunner
from services.agent.features.mesh.subsystem import MeshSubsystem

log = logging.getLogger(__name__)

RESPONSE_SECONDS: Final = 2.0
SYNC_SECONDS: Final = 0.8
KEY_SECONDS: Final = 5.0
"""Longest delay of a new pod while the other nodes lack this node's key."""
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.1, 2.0
DELAY_SECONDS_PER_PEER: Final = 0.0001
"""Delay after a pass. A pass reads all peers, so changes in a large cluster are batched."""
NO_PLAN: Final = (
    "this node keeps encrypting, because the ipam component's encryption state is missing or older than the node's; "
    "run `cilia encrypt enable`, and then `cilia encrypt disable` if you want no encryption"
)


class EncryptionSubsystem(Subsystem):
    """Manages encryption on this node. It does no periodic work while encryption is off."""

    def __init__(self, config: Config, kernel: Kernel, node: NodeSubsystem, datapath: Datapath) -> None:
        self._config, self._kernel, self._node = config, kernel, node
        self._due, self._passed = Wakeup(), Broadcast()
        self._saved_coverage = read_coverage(config.state_directory)
        self._sources = PeerSources(node, datapath.mesh, self._wake, self._saved_coverage)
        self._reconciler = EncryptionReconciler(config, kernel, self._sources, datapath)
        self._trials = TrialRunner(config, kernel, self._sources)
        self._plan = self._saved = kernel.saved_plan
        self._applied = Plan()
        self._is_active = self._plan.step.phase is not Phase.OFF or bool(kernel.devices.wireguard)
        """The kernel has, or should have, state of encryption."""
        self._is_confirmed = False
        """ipam has sent a plan to this process."""
        self._needs_plan = False
        self._are_keys_due = False
        """etcd may have lost the node's keys, whatever the table of nodes shows."""
        self._next_order_check = self._next_deletion_check = 0.0
        self._waiting = self._failure = self._disagreement = ""
        self._may_forward = asyncio.Event()
        if kernel.devices.wireguard or not (kernel.is_first_run or self._is_active):
            self._may_forward.set()
        node.registration.report_encryption(self._compact_plan)
        node.registration.accepted.subscribe(self._on_registered)
        kernel.host.updated.subscribe(self._wake)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that applies the plan, those that wake it, and that of the trials."""
        return {
            "encryption": self._run,
            "encrypted pools": self._sources.watch_pools,
            "encrypted routes": self._watch_routing,
            "encryption trials": self._trials.run,
        }

    def loop_start_events(self) -> dict[str, asyncio.Event]:
        """Keep a new or rebooted node from sending to remote pods before it knows the plan."""
        return dict.fromkeys(("table nodes", "table services"), self._may_forward)

    def calls(self) -> Calls:
        """Return the calls by which ipam announces a step, and reads the node's plan."""
        return {
            **encryption.AGENT_ENCRYPTION_SYNC.handled_by(self._sync),
            **encryption.AGENT_ENCRYPTION_PLAN.handled_by(self._get_plan),
        }

    def errors(self) -> Iterable[str]:
        """Return why the node cannot encrypt, if its traffic depends on that."""
        return (self._failure,) if self._plan.step.phase.includes(Phase.SENDING) else ()

    def warnings(self) -> Iterable[str]:
        """Return the problems that do not affect traffic."""
        return self._disagreement, "" if any(self.errors()) else self._failure, self._describe_lost()

    def register_metrics(self, metrics: Metrics) -> None:
        """Export metrics for the phase, the peers and failures."""
        devices = self._reconciler.devices
        text = "phase of encryption: 0 is off, 5 is strict for pods, 8 is strict for nodes too"
        metrics.gauge("encryption_phase", text, lambda: self._reconciler.enforced.rank)
        text = "WireGuard peers of this node"
        metrics.gauge(
            "encryption_peers", text, lambda: max((each.peers for each in devices.states.values()), default=0)
        )
        text = "1 if the node cannot apply the cluster's encryption state"
        metrics.gauge("encryption_failing", text, lambda: int(bool(self._failure or self._disagreement)))

    def current_plan(self) -> Plan:
        """Return the plan that the node follows."""
        return self._plan

    def is_published(self) -> bool:
        """Return True if ipam has the node's keys."""
        return not (self._is_active and self._are_keys_due)

    async def wait_for_key(self, _: Pod) -> None:
        """Delay a new pod until the table of nodes has this node's key.

        Other nodes drop all traffic with a new or rebooted node until they know its key.
        """
        if not self._has_listed_key():
            await finishes_within(KEY_SECONDS, self._passed.wait_until(self._has_listed_key))

    def _has_listed_key(self) -> bool:
        """Return True also if no key is needed, or if waiting would not help."""
        if self._failure or not self._plan.step.phase.includes(Phase.SENDING):
            return True
        row, own = self._sources.own_row, {key.public_key for key in self._reconciler.devices.keys}
        return row is not None and any(key.public_key in own for key in row.wireguard)

    def status_fields(self) -> dict[str, object]:
        """Return the node's state, or None while encryption is off."""
        return {"encryption": self._state() if self._is_active else None}

    @property
    def _compact_plan(self) -> Plan:
        """The node's plan, without the parts that grow with the cluster."""
        return Plan() if self._plan is LOST_PLAN else replace(self._plan, revisions=(), skipped=())

    async def _get_plan(self, _: Empty) -> Plan:
        return self._compact_plan

    def _describe_lost(self) -> str:
        if not (lost := self._sources.lost_addresses):
            return ""
        more = f" and {len(lost) - MAX_NAMED} more" if len(lost) > MAX_NAMED else ""
        return (
            f"etcd has lost the node, pool or remote cluster of {', '.join(lost[:MAX_NAMED])}{more}, so traffic to it "
            "is dropped rather than sent in clear text; add it again, or repeat `cilia encrypt enable` if it is gone"
        )

    def _state(self) -> NodeEncryption:
        devices = self._reconciler.devices
        counted = tuple(devices.read_counters()) if devices.states else ()
        waiting = self._failure or self._disagreement or self._waiting
        return NodeEncryption(
            self._applied.version, self._applied.step, waiting, devices.driver.name if counted else "", counted
        )

    def _wake(self) -> None:
        if self._is_active:
            self._due.set()

    async def _sync(self, request: SyncEncryption) -> NodeEncryption:
        if request.version != self._plan.version:
            self._needs_plan = True
            self._due.set()
        await finishes_within(SYNC_SECONDS, self._passed.wait_until(lambda: self._applied.version == request.version))
        if request.trial is None or self._applied.version != request.version:
            return self._state()
        return replace(self._state(), trial=await self._trials.request(self._applied, request.trial))

    async def _on_registered(self, response: Registered) -> None:
        """Adopt the plan, and delay new pods until the BPF programs drop the plaintext that it
        forbids.
        """
        plan = response.encryption or Plan()
        if not self._is_confirmed:
            self._adopt_plan(plan)
        elif plan.version != self._plan.version:
            self._needs_plan = True  # the loop may have fetched a newer plan than this one
        # A row without keys is new: the node was deleted, and its keys must not come back.
        was_deleted = not (response.node.wireguard or response.is_recovering) and response.encryption is not None
        self._reconciler.revokes |= self._is_active and was_deleted
        self._are_keys_due = self._is_active and response.is_recovering
        self._is_active |= bool(response.node.wireguard)
        self._due.set()
        is_inherited = response.is_recovering and self._may_forward.is_set()  # no table arrives before this returns
        if self._plan is not LOST_PLAN and self._plan.step.phase.includes(Phase.SENDING) and not is_inherited:
            await self._passed.wait_until(lambda: self._reconciler.enforced.includes(Phase.SENDING))
        self._may_forward.set()

    def _adopt_plan(self, plan: Plan) -> None:
        """Follow a plan, unless it comes from an outdated etcd and would weaken encryption."""
        self._is_confirmed = True
        is_lost = not (plan.version or plan.orders) if self._plan is LOST_PLAN else plan.weakens(self._plan)
        self._disagreement = NO_PLAN if is_lost else ""
        if not is_lost:
            self._reconciler.revokes |= has_missed_a_key(self._plan, plan)
            self._plan = plan
            self._node.registration.report_encryption(self._compact_plan)
            self._is_active |= plan.step.phase is not Phase.OFF

    async def _run(self) -> None:
        backoff = Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            version = self._plan.version
            await self._reconcile_once()
            self._passed.notify()
            await self._release_deleted_nodes()
            devices = self._reconciler.devices
            if self._reconciler.has_peers:  # a starting agent applies its tables as soon as they arrive
                await asyncio.sleep(DELAY_SECONDS_PER_PEER * sum(each.peers for each in devices.states.values()))
            is_unfinished = self._waiting or self._failure or self._needs_plan
            if version != self._plan.version or not is_unfinished:
                backoff.reset()
            if is_unfinished:
                await self._due.wait(backoff.next_seconds())
            elif (seconds := devices.seconds_until_due) < math.inf:
                await self._due.wait(max(seconds, FIRST_RETRY_SECONDS))
            else:
                await self._due.wait(self._config.routes_refresh_seconds if self._is_active else None)
                self._needs_plan |= self._is_order_due()

    async def _release_deleted_nodes(self) -> None:
        """Ask which of the nodes that are missing after a recovery were deleted on purpose."""
        now = asyncio.get_running_loop().time()
        if now < self._next_deletion_check or not self._sources.lost_nodes:
            return
        self._next_deletion_check = now + self._config.routes_refresh_seconds
        request = encryption.ListDeleted(self._config.node)
        try:
            deleted = await self._node.bus.call(encryption.IPAM_ENCRYPTION_DELETED, request, timeout=RESPONSE_SECONDS)
        except (Refused, Unavailable) as error:
            log.debug("failed to list the addresses of deleted nodes, will retry: %s", error)
        else:
            self._sources.release_nodes(deleted.addresses)

    def _is_order_due(self) -> bool:
        """Return True if it is time to check for a repeated order, which ipam does not announce."""
        now = asyncio.get_running_loop().time()
        if now < self._next_order_check or not (self._disagreement or self._sources.lost_addresses):
            return False
        self._next_order_check = now + self._config.routes_refresh_seconds
        return True

    async def _reconcile_once(self) -> None:
        unreachable = await self._fetch_plan() if self._needs_plan else ""
        plan = self._plan
        if plan is LOST_PLAN:
            self._waiting = (
                unreachable or "the saved encryption state is lost, and the ipam component has not responded yet"
            )
            return
        failure, waiting = await self._save_plan(plan), ""
        if self._is_active:
            try:
                waiting = await self._reconciler.apply(plan)
            except (DatapathError, OSError) as error:
                failure = f"failed to apply encryption: {getattr(error, 'strerror', None) or error}"
            failure = failure or await self._save_plan(plan)  # the pass may have covered further addresses
            waiting = await self._publish_keys() or waiting
        if failure and failure != self._failure:
            log.error("%s", failure)
        self._waiting, self._failure = waiting or unreachable, failure
        if not (waiting or failure):
            if plan.step != self._applied.step:
                log.info(
                    "applied the next step of enabling or disabling encryption, or of rotating its keys",
                    extra={"phase": plan.step.phase, "key_step": plan.step.key_step},
                )
            self._applied = plan
            self._is_active = plan.step.phase is not Phase.OFF or self._plan.step.phase is not Phase.OFF

    async def _save_plan(self, plan: Plan) -> str:
        try:
            if plan != self._saved:
                await self._kernel.readers.run(write_plan, self._config.state_directory, plan)
            if (coverage := self._sources.coverage) != self._saved_coverage:
                await self._kernel.readers.run(write_coverage, self._config.state_directory, coverage)
        except OSError as error:
            return f"failed to save the encryption state in {self._config.state_directory}: {error.strerror}"
        self._saved, self._saved_coverage = plan, coverage
        return ""

    async def _fetch_plan(self) -> str:
        self._needs_plan = False
        problem = await self._sync_with_ipam(None)
        self._needs_plan |= bool(problem)
        return problem and f"failed to fetch the encryption state from the ipam component: {problem}"

    async def _publish_keys(self) -> str:
        row, keys = self._sources.own_row, self._reconciler.devices.keys
        if self._are_keys_due:
            self._are_keys_due = bool(problem := await self._sync_with_ipam(keys))
            return problem and f"failed to publish the node's WireGuard key: {problem}"
        if row and {replace(key, since_ns=0) for key in row.wireguard} == set(keys):
            return ""
        if not self._reconciler.has_peers:
            return ""  # the reconciler names the cause, and the node's row may be outdated
        if self._reconciler.revokes:
            return "the node is about to replace its WireGuard key"
        version = self._plan.version
        problem = await self._sync_with_ipam(keys)
        if self._plan.version != version:
            self._due.set()
        return problem and f"failed to publish the node's WireGuard key: {problem}"

    async def _sync_with_ipam(self, keys: tuple[WireguardKey, ...] | None) -> str:
        """Publish keys if given, and adopt ipam's plan. Return the problem or an empty string."""
        bus, registration = self._node.bus, self._node.registration
        if not registration.is_registered:
            return "the node is not registered"
        request = PublishKeys(self._config.node, await registration.incarnation(), keys, self._compact_plan)
        try:
            self._adopt_plan(await bus.call(encryption.IPAM_ENCRYPTION_KEYS, request, timeout=RESPONSE_SECONDS))
        except (Refused, Unavailable) as error:
            return str(error)
        return ""

    async def _watch_routing(self) -> None:
        """Wake the loop when a rule changes, or a route outside the main and local tables."""
        await self._passed.wait_until(lambda: self._is_active)
        with Monitor(
            Subject.ROUTES | Subject.RULES, ignores=lambda each: each[HEADER.size + 4] >= RT_TABLE_MAIN
        ) as notifications:
            await notifications.watch(self._wake)


def open_encryption(core: Core, group: Group, mesh: MeshSubsystem) -> EncryptionSubsystem:
    """Open the feature. New pods and a recovery wait for the node's key."""
    datapath = Datapath(core.config, core.kernel, core.ipcache, core.routes.reconciler, mesh.follower, core.pods)
    encryption = group.add(EncryptionSubsystem(core.config, core.kernel, core.node, datapath))
    core.endpoints.lifecycle.before_start.subscribe(encryption.wait_for_key)
    core.published["keys"] = encryption.is_published
    return encryption
