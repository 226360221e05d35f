"""Handles requests to publish a node's WireGuard keys, or to change the cluster's encryption.

Any replica of the ipam component can handle them.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts import encryption
from cilia.contracts.encryption import TARGETS, ChangeEncryption, Phase, Plan, PublishKeys, key_problem
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import Node, WireguardKey
from cilia.runtime.errors import Refused, TooContended
from services.ipam.encryption import steps
from services.ipam.encryption.recovery import Recovery
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.store import PlanStore, UnreadablePlan
from services.ipam.errors import BadField
from services.ipam.grants import ATTEMPTS, BlockAllocator
from services.ipam.removal import read_deleted


@dataclass(frozen=True, slots=True)
class EncryptionRequests:
    """Handlers of ``encryption-keys``, ``encryption-deleted`` and ``encryption-change``."""

    store: PlanStore
    grants: BlockAllocator
    settings: Settings
    recovery: Recovery

    @property
    def calls(self) -> Calls:
        """The request handlers by name, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **encryption.IPAM_ENCRYPTION_KEYS.handled_by(self.publish_keys),
            **encryption.IPAM_ENCRYPTION_DELETED.handled_by(self.list_deleted),
            **encryption.IPAM_ENCRYPTION_CHANGE.handled_by(self.change),
        }

    async def publish_keys(self, request: PublishKeys) -> Plan:
        """Replace a node's public keys if the request has any, and return the current plan."""
        if (keys := request.keys) is not None:
            if problem := key_problem(keys):
                raise BadField(*problem)
            await self.grants.update(request.node, request.incarnation, lambda row: self._with_keys(row, keys))
        return await self.recovery.compare(request.node, request.encryption)

    async def list_deleted(self, _: encryption.ListDeleted) -> encryption.DeletedAddresses:
        """Return the addresses of the nodes that were deleted since etcd last lost data."""
        return encryption.DeletedAddresses(await read_deleted(self.store.etcd, self.store.keys))

    async def change(self, request: ChangeEncryption) -> Plan:
        """Store a new target or further skipped names. The leader then takes the steps."""
        await self._check(request)
        await self.recovery.check_nodes()
        for _ in range(ATTEMPTS):
            if (plan := await self._try_change(request)) is not None:
                return plan
        raise TooContended("change the cluster's encryption state", ATTEMPTS)

    def _with_keys(self, row: Node, keys: tuple[WireguardKey, ...]) -> Node:
        since_ns, now_ns = {key.public_key: key.since_ns for key in row.wireguard}, self.store.stamp().now_ns
        for key in keys:
            if key.public_key not in since_ns:
                self._check_new_key(row, key.public_key)
        stamped = (replace(key, since_ns=since_ns.get(key.public_key, now_ns)) for key in keys)
        return replace(row, wireguard=tuple(sorted(stamped, key=lambda key: key.slot)))

    def _check_new_key(self, row: Node, public_key: str) -> None:
        """Refuse a key that would take over another node's WireGuard peer or allowed address."""
        cache = self.grants.cache
        for other in cache.encryption.holders.get(public_key, ()):
            if other != row.name:
                raise _conflict("public_key", public_key, f"node {other!r} already has this WireGuard key")
        for other in cache.encryption.holders.get(row.ipv4, ()):
            if other != row.name and other not in cache.stale:
                text = (
                    f"node {other!r} already has a WireGuard key for this address; "
                    f"if that node is gone, run: cilia node delete {other}"
                )
                raise _conflict("ipv4", row.ipv4, text)

    async def _check(self, request: ChangeEncryption) -> None:
        if request.phase is not None:
            if request.phase not in TARGETS:
                raise BadField("phase", request.phase.value, "must be off, strict or nodes-strict")
            if self.settings.phase not in (None, request.phase):
                text = (
                    f"the ipam component's setting encryption is {self.settings.mode!r}; "
                    "change that setting, or set it to 'keep' to control encryption with 'cilia encrypt'"
                )
                raise _conflict("phase", request.phase.value, text)
        for name in request.skip:
            if not await self._exists(name):
                text = f"there is no node or connected cluster {name!r}; a cluster is written as '<name>/'"
                raise Refused(Problem(ProblemCode.NOT_FOUND, text, field="skip", value=name))

    async def _exists(self, name: str) -> bool:
        cluster, keys = cluster_of(name), self.store.keys
        if not cluster:
            return NodeName(name) in self.grants.cache.nodes
        key = keys.remotes + cluster if name.endswith("/") else keys.remote_nodes + name
        return await self.store.etcd.get(key) is not None

    async def _try_change(self, request: ChangeEncryption) -> Plan | None:
        """Return the stored plan; None if another write came first."""
        stamp = self.store.stamp()
        try:
            stored, revision = await self.store.read()
        except UnreadablePlan as error:
            if request.phase is None:
                raise
            return await self._replace_lost_plan(request, stamp, error.revision)
        if not revision and request.phase and self.grants.cache.encryption.holders:
            return await self._replace_lost_plan(request, stamp, revision)
        plan = _changed_plan(stored, request, stamp)
        if plan == stored:
            return plan
        if others := sorted(self.grants.cache.nodes.keys() - self.grants.cache.agents):
            text = (
                f"node {others[0]} still runs Cilium, whose WireGuard does not interoperate; finish the migration first"
            )
            raise Refused(Problem(ProblemCode.CONFLICT, text))
        is_direct = plan.target.phase is not stored.target.phase and not self.grants.cache.nodes
        if is_direct and (settled := await self.store.settle_if_empty(self.settings.apply(plan, stamp), revision)):
            return settled
        return plan if await self.store.write(plan, revision) else None

    async def _replace_lost_plan(self, request: ChangeEncryption, stamp: steps.Stamp, revision: int) -> Plan | None:
        plan = steps.replacement_plan(self.settings.apply(_changed_plan(Plan(), request, stamp), stamp), stamp)
        return plan if await self.store.write(plan, revision) else None


def _changed_plan(stored: Plan, request: ChangeEncryption, stamp: steps.Stamp) -> Plan:
    phase = request.phase or stored.target.phase
    if request.rotate and phase is Phase.OFF:
        raise _conflict("rotate", "true", "encryption is disabled, so there are no keys to rotate")
    # A repeated order counts too, because the nodes may follow a plan that etcd has lost.
    plan = steps.with_order(stored, phase, stamp.now_ns) if request.phase else stored
    plan = steps.with_target(plan, phase, rotate=request.rotate)
    if plan.is_settled and (names := set(request.skip) - set(plan.skipped)):
        raise _conflict(
            "skip",
            min(names),
            "no change of encryption is in progress, so there is nothing to skip; start the change first",
        )
    if stored.is_settled and not plan.is_settled:
        plan = replace(plan, changed_ns=stamp.now_ns)
    return steps.with_skipped(plan, request.skip, stamp)


def _conflict(field: str, value: str, text: str) -> Refused:
    return Refused(Problem(ProblemCode.CONFLICT, text, field=field, value=value))
