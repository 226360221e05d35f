"""Permissions by principal: what each may do on the bus, for NATS to enforce, and in etcd.

An agent speaks for its own node alone: requests about a node end with its name, and so do
acknowledgements, flows and drift. It publishes no table, answers only where whoever asked it wants
its answers, and hears of tables what it needs. Services are trusted with what they own; admins with
all calls, under their own names; observers with those that change nothing. Everybody hears the
answers to his own requests alone.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from cilia.contracts import services
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.contracts.principals import SERVICES, Principal, Role
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import (
    ADDRESSES,
    ENDPOINTS,
    FINDINGS,
    IDENTITIES,
    NODES,
    POLICIES,
    POOLS,
    PREFIXES,
    RESOLVED,
    STALE_NODES,
    Table,
)
from cilia.contracts.workloads import MACHINES, WORKLOADS

TABLES: Final[Mapping[str, tuple[Table[Any, Any], ...]]] = {
    "ipam": (NODES, STALE_NODES, POOLS),
    "identity": (IDENTITIES, ENDPOINTS, ADDRESSES, PREFIXES),
    "policy": (POLICIES, RESOLVED),
    "recorder": (),
    "operator": (FINDINGS,),
    "loadbalancer": (services.SERVICES, services.BACKENDS),
    "kubernetes": (WORKLOADS, MACHINES),
    "mesh": (CLUSTERS, REMOTE_NODES),
}
"""Service -> the tables that it publishes."""
INBOXES: Final = "_INBOX.>"
TIMELINE_CALLS: Final = ("timeline", "policies-at", "identities-at", "endpoints-at", "verdict-at")
_READ_BY_AGENTS: Final = (
    *(NODES, POOLS, PREFIXES, ADDRESSES, RESOLVED),
    *(services.SERVICES, services.BACKENDS, CLUSTERS, REMOTE_NODES),
)
_BY_NODE: Final = (ENDPOINTS, WORKLOADS, MACHINES)
"""Tables of which an agent reads its own node's shard."""


def inbox(client: str) -> str:
    """Return the prefix of the subjects on which a client gets its answers: its role and one token
    more. The client's name begins with its principal's.
    """
    role, _, name = client.partition(".")
    return f"_INBOX.{role}.{name.replace('.', '-') or '-'}"


def answers_of(node: str) -> str:
    """Return the subjects on which a node's agent may answer, whoever asked it.

    ``allow_responses`` of NATS would permit it what any request names that it hears, also one from
    itself or from an accomplice: a table's subject, or a change of policy.
    """
    return f"_INBOX.*.*.{node}.*"


def is_inbox(subject: str) -> bool:
    """Tell whether a subject is one for answers, where whoever asks may want them."""
    return subject.startswith("_INBOX.")


class Permissions(NamedTuple):
    """Subjects that a principal may use; what isn't named is refused."""

    publish: tuple[str, ...]
    subscribe: tuple[str, ...]

    def settings(self) -> Mapping[str, object]:
        """Return them as nats-server's configuration has the ``permissions`` of a user."""
        return {"publish": {"allow": self.publish}, "subscribe": {"allow": self.subscribe}}


class KeyPermissions(NamedTuple):
    """Prefixes of etcd's keys that a principal may use; it reads what it writes."""

    read: tuple[str, ...]
    write: tuple[str, ...]


def on_the_bus(subjects: Subjects, principal: Principal) -> Permissions | None:
    """Return what a principal may on the bus; None: it isn't let in."""
    match principal.role:
        case Role.AGENT:
            return of_agent(subjects, NodeName(principal.name))
        case Role.ADMIN:
            return of_admin(subjects, principal.name)
        case Role.OBSERVER:
            return of_observer(subjects, principal.name)
        case Role.HUBBLE:
            return of_hubble(subjects)
        case Role.KUBERNETES:
            return of_kubernetes(subjects)
        case role if role in (*SERVICES, Role.MESH):
            return of_service(subjects, role)
        case _:
            return None


def in_etcd(keys: Keys, service: Role) -> KeyPermissions:
    """Return what the replicas of a service may in etcd: write what they own (see
    :mod:`cilia.contracts.keys`), and read the state of the others.
    """
    owned = {
        Role.IPAM: (keys.nodes, keys.ipam, keys.endpoints),
        Role.IDENTITY: (keys.all_identities, keys.endpoints),
        Role.POLICY: (keys.policies, keys.policy_cause, keys.policy_revisions),
        Role.RECORDER: (keys.flows,),
        Role.OPERATOR: (keys.findings,),
        Role.LOADBALANCER: (keys.services, keys.loadbalancer, keys.service_revisions),
        Role.KUBERNETES: (keys.fences,),
        Role.MESH: (keys.mesh, keys.secrets, keys.export.root),
    }
    own = (keys.history(service), keys.progress(service), keys.leader(service))
    return KeyPermissions((keys.root,), (*owned[service], *own))


def of_agent(subjects: Subjects, node: NodeName) -> Permissions:
    """Return what the agent of a node may."""
    return Permissions(
        publish=(
            *(f"{subjects.request(service)}.{node}" for service in ("ipam", "identity", "recorder")),
            f"{subjects.request('loadbalancer', 'health')}.{node}",
            subjects.request("policy", "known"),
            subjects.request("policy", "names"),
            subjects.request("policy", "isolation"),
            subjects.request("identity", "locate"),
            subjects.request("identity", "owners"),
            subjects.node(NodeName("*"), "addresses-wait"),
            *(subjects.snapshot(table) for table in _READ_BY_AGENTS),
            *(subjects.snapshot(table, node) for table in _BY_NODE),
            subjects.ack(node),
            subjects.flow("*", node),
            subjects.drift(node),
            subjects.events(node),
            answers_of(node),
        ),
        subscribe=(
            *(subjects.delta(table) for table in _READ_BY_AGENTS),
            *(subjects.delta(table, node) for table in _BY_NODE),
            subjects.delta_batch(RESOLVED, node),
            subjects.every("beacon"),
            subjects.node(node),
            subjects.observe(),
            f"{inbox(str(Principal(Role.AGENT, node)))}.>",
        ),
    )


def of_service(subjects: Subjects, service: str) -> Permissions:
    """Return what the replicas of a service may."""
    tables = TABLES[service]
    own = [
        subject
        for table in tables
        for subject in (subjects.delta(table), subjects.delta_batch(table, "*"), subjects.beacon(table))
    ]
    return Permissions(
        publish=(
            *own,
            subjects.request("identity", "prefixes"),
            subjects.request("ipam", "usage"),
            subjects.request("policy", "known"),
            subjects.request("*", "certificate"),
            subjects.node(NodeName("*")),
            subjects.every("snapshot"),
            subjects.shadow(),
            INBOXES,
        ),
        subscribe=(
            subjects.request(service),
            f"{subjects.request(service)}.*",
            *(subjects.snapshot(table) for table in tables),
            subjects.every("delta"),
            subjects.every("beacon"),
            subjects.ack(),
            f"{inbox(f'{service}.*')}.>",
        ),
    )


def of_kubernetes(subjects: Subjects) -> Permissions:
    """Return what the watcher of an API server may: what a service may, and the calls by which
    objects become ours, in its own name.
    """
    service = of_service(subjects, Role.KUBERNETES)
    owners = ("policy", "loadbalancer")
    return Permissions(
        publish=(
            *service.publish,
            *(f"{subjects.request(owner, call)}.{Role.KUBERNETES}" for owner in owners for call in ("apply", "delete")),
            *(subjects.request("policy", call) for call in ("states", "wait")),
            f"{subjects.request('ipam', 'unregister')}.*",
            subjects.request("kubernetes", "up-to-date"),
            subjects.observe(),
        ),
        subscribe=(*service.subscribe, subjects.flow("*")),
    )


def of_admin(subjects: Subjects, name: str) -> Permissions:
    """Return what a person may who runs the cluster: changes of policies bear his name."""
    return Permissions(
        publish=(
            *(subjects.request(service) for service in (*TABLES, "hubble")),
            f"{subjects.request('ipam')}.*",
            f"{subjects.request('identity')}.*",
            f"{subjects.request('policy')}.{name}",
            *(f"{subjects.request('loadbalancer', call)}.{name}" for call in ("apply", "delete", "mark")),
            subjects.every("node"),
            subjects.every("snapshot"),
            subjects.observe(),
        ),
        subscribe=_seen(subjects, Principal(Role.ADMIN, name)),
    )


def of_observer(subjects: Subjects, name: str) -> Permissions:
    """Return what a person may who looks."""
    asked = [subjects.request("policy", call) for call in ("explain", "blame", "history", "wait", "known")]
    asked += [subjects.request("policy", call) for call in ("states", "summary", "selectors", "isolation", "services")]
    asked += [subjects.request("hubble", call) for call in TIMELINE_CALLS]
    asked += [subjects.request("loadbalancer", call) for call in ("get", "history", "wait")]
    shown = ("status", "endpoint-list", "endpoint-get", "policy-get", "map-list", "map-get", "settings-get", "flows")
    return Permissions(
        publish=(
            *asked,
            *(subjects.request("hubble", call) for call in ("flows", "status", "settings-get")),
            subjects.node(NodeName("*"), "flow-status"),
            subjects.request("identity", "locate"),
            subjects.request("ipam", "usage"),
            subjects.request("recorder", "flows"),
            subjects.request("mesh", "survey"),
            *(subjects.request(service, call) for service in TABLES for call in ("status", "settings-get")),
            *(subjects.node(NodeName("*"), call) for call in (*shown, "events", "endpoint-place", "services-trace")),
            subjects.every("snapshot"),
            subjects.observe(),
        ),
        subscribe=_seen(subjects, Principal(Role.OBSERVER, name)),
    )


def of_hubble(subjects: Subjects) -> Permissions:
    """Return what the replicas of hubble may: look, ask each other, and answer who may ask them."""
    askers = (Role.ADMIN, Role.OBSERVER, Role.HUBBLE, Role.OPERATOR)
    mutual = subjects.request("history")
    return Permissions(
        publish=(*of_observer(subjects, "*").publish, mutual, *(f"{inbox(f'{role}.*')}.>" for role in askers)),
        subscribe=(*_seen(subjects, Principal(Role.HUBBLE, "*")), subjects.request("hubble"), mutual),
    )


def _seen(subjects: Subjects, person: Principal) -> tuple[str, ...]:
    tables = (subjects.every("delta"), subjects.every("beacon"))
    return (
        *tables,
        subjects.flow("*"),
        subjects.drift(),
        subjects.events(),
        subjects.shadow(),
        f"{inbox(str(person))}.>",
    )
