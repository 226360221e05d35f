"""Caches the backends of gateways, and the secrets that each gateway may read. No I/O."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import DecodeError
from msgspec.json import decode

from cilia.contracts.gateway_denials import admission_key, backends_keys, gateway_of_admissions
from cilia.contracts.gateway_secrets import SecretAccess, access_keys
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Endpoint, Node
from cilia.model.policy.engine.events import ServiceChanged
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from cilia.runtime.concurrency.notify import Wakeup
from cilia.store.kvstore import Changes, Reset
from services.policy.resolution.events import Event

MAX_REMEMBERED_PORTS: Final = 100_000


class GatewayNode(NamedTuple):
    """A gateway's replicas on one node."""

    gateway: str
    node: NodeName


class GatewayBackends:
    """The stored backends, and the inputs of their denials that the engine lacks.

    Attributes:
        version: Grows with each change that may alter a denial.
        listed: The identity of the pod at each address that a Service lists; 0 if there is none.
        node_addresses: The addresses of all nodes.
        admissions: The gateways that have a record of admissions, which the engine reads.
        admitted_at: A revision that is no older than the latest change of those records.
    """

    def __init__(self) -> None:
        self.records: dict[GatewayNode, tuple[str, ...]] = {}
        self.admissions: frozenset[str] = frozenset()
        self.admitted_at = 0
        self.version = 0
        self.changed = Wakeup()
        self.listed: dict[str, Identity] = {}
        self.node_addresses: dict[str, NodeName] = {}
        self._of_node: dict[NodeName, tuple[str, ...]] = {}
        self._services: set[str] = set()
        self._named_ports: set[int] = set()

    @property
    def verdict_keys(self) -> list[str]:
        """The keys under which verdicts report admissions."""
        return [*map(admission_key, self.admissions)]

    def apply(self, step: Reset | Changes, keys: Keys) -> None:
        """Apply a step of etcd. An unreadable record is written again at its agent's next call."""
        prefix, records = backends_keys(keys), {} if isinstance(step, Reset) else self.records
        written = list(step.events_below(prefix))
        if not written and not isinstance(step, Reset):
            return
        records = dict(records)  # the engine's thread may be reading them
        admissions = set(() if isinstance(step, Reset) else self.admissions)
        for event in written:
            if gateway := gateway_of_admissions(keys, event.key):
                (admissions.discard if event.removed else admissions.add)(gateway)
                self.admitted_at = step.revision
                continue
            gateway, _, node = event.key.removeprefix(prefix).rpartition("/")
            records.pop(place := GatewayNode(gateway, NodeName(node)), None)
            with suppress(DecodeError, UnicodeDecodeError):
                records[place] = decode(b"" if event.removed else event.record.value, type=tuple[str, ...])
        if isinstance(step, Reset) or not self.records:  # no events were noted
            self.listed = {}
        self.records, self.admissions = records, frozenset(admissions)
        self._services = {name.partition(":")[0] for names in records.values() for name in names}
        self._services.update(each.gateway for each in records)
        self.touch()

    def put_node(self, name: NodeName, row: Node | None) -> None:
        """Record a node's addresses."""
        old, new = self._of_node.pop(name, ()), (row.ipv4, row.ipv6, *row.addresses) if row else ()
        if new:
            self._of_node[name] = new
        if old != new:
            for address in old:
                if self.node_addresses.get(address) == name:
                    del self.node_addresses[address]
            self.node_addresses.update(dict.fromkeys(new, name))
            self.touch()

    def forget_nodes(self) -> None:
        """Forget all nodes, before they are loaded again."""
        self._of_node, self.node_addresses = {}, {}

    def note(self, events: Iterable[Event]) -> None:
        """Take note of a revision's events."""
        if (self.records or self.admissions) and any([*map(self._matters, events)]):
            self.touch()

    def touch(self) -> None:
        """Record that denials may have changed."""
        self.version += 1
        self.changed.set()

    def _matters(self, event: Event) -> bool:
        match event:
            case ServiceChanged(_, part):
                return part is None or part.is_unreadable or part.service in self._services
            case EndpointEvent(_, None):
                return False
            case EndpointEvent(_, row) if row:
                listed = self.listed.keys() & {row.ipv4, row.ipv6}
                self.listed.update(dict.fromkeys(listed, row.identity))
                return self._has_new_ports(row) or bool(listed)
        return True

    def _has_new_ports(self, row: Endpoint) -> bool:
        """Return True if a pod may give a Service's named target port another number."""
        if not row.named_ports or (digest := hash((row.identity, row.named_ports))) in self._named_ports:
            return False
        if len(self._named_ports) >= MAX_REMEMBERED_PORTS:
            self._named_ports.clear()
        self._named_ports.add(digest)
        return True


class GatewayAccess:
    """The records of all gateways that name secrets.

    Attributes:
        revision: The revision at which the records last changed.
        changed: Set when the records or their secrets may have changed.
    """

    def __init__(self) -> None:
        self.records: dict[str, SecretAccess] = {}
        self.revision = 0
        self.changed = Wakeup()

    def apply(self, step: Reset | Changes, keys: Keys) -> None:
        """Apply a step of etcd. An unreadable record grants nothing until its writer repairs it."""
        prefix = access_keys(keys)
        written: dict[str, bytes | None]
        if isinstance(step, Reset):
            written = dict.fromkeys(prefix + gateway for gateway in self.records)
            written |= {each.key: each.value for each in step.below(prefix)}
        else:
            written = {e.key: None if e.removed else e.record.value for e in step.events_below(prefix)}
            if self.records and any(each.key == keys.secrets_version for each in step.events):
                self.changed.set()
        for key, value in written.items():
            self.records.pop(gateway := key.removeprefix(prefix), None)
            if value:
                with suppress(DecodeError, UnicodeDecodeError):
                    self.records[gateway] = decode(value, type=SecretAccess)
            self.revision = step.revision
            self.changed.set()

    def users(self, *, only_imported: bool = False) -> dict[str, list[str]]:
        """Return, for each secret, the keys of the gateways' objects that may read it."""
        users: dict[str, list[str]] = {}
        for _, record in sorted(self.records.items()):
            for name in record.secrets if record.is_imported or not only_imported else ():
                users.setdefault(name, []).append(record.user)
        return users
