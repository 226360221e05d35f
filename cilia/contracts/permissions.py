"""Defines what each component, agent and user (a *principal*) may do on NATS and in etcd.

An agent acts only for its own node: the subjects of its node requests, acknowledgements, flows and
drift events contain the node's name. It publishes no table, replies only to the caller's inbox, and
subscribes only to the tables that it needs.

A component is trusted with the data that it owns. An admin may send every API request, under the
admin's own name. A user with the observer role may send only read-only requests. Every principal
receives only the replies to its own requests.

Most subjects derive from the ``callers`` of the calls and the ``readers`` of the tables. The
wildcards also cover the calls of later releases, so those work before NATS has new permissions.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from cilia.contracts.catalog import all_calls, all_tables
from cilia.contracts.discovery import DISCOVERY, discovery_subjects
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import kinds_of
from cilia.contracts.messages import NodeMessage, SignedMessage
from cilia.contracts.principals import ELECTED, SERVICES, Principal, Role
from cilia.contracts.replicas import PROCESS_CERTIFICATE, REPLICA_STATUS
from cilia.contracts.subjects import Subjects, inbox
from cilia.contracts.tables import RESOLVED, Readers

INBOXES: Final = "_INBOX.>"


def answers_of(node: str) -> str:
    """Return the subject pattern on which a node's agent may reply to any caller.

    NATS's ``allow_responses`` is not used, because it permits any reply subject that a request
    names. An agent, or an accomplice, could send it a request whose reply subject publishes a table
    or changes policy.
    """
    return f"_INBOX.*.*.{node}.*"


def is_inbox(subject: str) -> bool:
    """Return True if the subject is an inbox, which a caller may name as its reply subject."""
    return subject.startswith("_INBOX.")


class Permissions(NamedTuple):
    """Subjects that a principal may use. All other subjects are denied."""

    publish: tuple[str, ...]
    subscribe: tuple[str, ...]

    def settings(self) -> Mapping[str, object]:
        """Return the ``permissions`` block of a user in the nats-server configuration."""
        return {"publish": {"allow": self.publish}, "subscribe": {"allow": self.subscribe}}


class KeyPermissions(NamedTuple):
    """The etcd key prefixes that a principal may use. Write access includes read access."""

    read: tuple[str, ...]
    write: tuple[str, ...]


def on_the_bus(subjects: Subjects, principal: Principal) -> Permissions | None:
    """Return a principal's permissions on the bus; None if it may not connect."""
    match principal.role:
        case Role.AGENT:
            return of_agent(subjects, NodeName(principal.name))
        case Role.DOCKER:
            return of_docker(subjects, principal.name)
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
    """Return a component's permissions in etcd. It may write the keys that it owns (see
    :mod:`cilia.contracts.keys`) and read the state of the other components.
    """
    owned = {
        Role.IPAM: (keys.nodes, keys.ipam, keys.endpoints),
        Role.IDENTITY: (keys.all_identities, keys.endpoints),
        Role.POLICY: (
            keys.policy_cause,
            keys.policy_revisions,
            keys.policy_secrets,
            keys.secrets_version,
            keys.hosts.root,
        ),
        Role.RECORDER: (keys.flows,),
        Role.OPERATOR: (keys.findings,),
        Role.LOADBALANCER: (keys.loadbalancer, keys.service_revisions),
        Role.KUBERNETES: (keys.fences,),
        Role.MESH: (keys.mesh, keys.secrets, keys.export.root),
    }
    own = (keys.history(service), keys.progress(service), keys.leader(service))
    return KeyPermissions((keys.root,), (*keys.object_prefixes(service), *owned[service], *own))


def of_agent(subjects: Subjects, node: NodeName) -> Permissions:
    """Return the bus permissions of a node's agent."""
    shards = {Readers.ALL_AGENTS: "*", Readers.OWN_NODE: node}
    tables = [(table, shards[table.readers]) for table in all_tables() if table.readers in shards]
    return Permissions(
        publish=(
            *(f"{subjects.request(service)}.{node}" for service in ("ipam", "identity", "recorder")),
            *_calls_of(subjects, Role.AGENT, node),
            *(subjects.snapshot(table, shard) for table, shard in tables),
            subjects.ack(node),
            subjects.flow("*", node),
            subjects.flow(node=node),
            subjects.drift(node),
            subjects.events(node),
            answers_of(node),
        ),
        subscribe=(
            *(subjects.delta(table, shard) for table, shard in tables),
            subjects.delta_batch(RESOLVED, node),
            subjects.every("beacon"),
            subjects.node(node),
            subjects.observe(),
            f"{inbox(str(Principal(Role.AGENT, node)))}.>",
        ),
    )


def of_docker(subjects: Subjects, node: str) -> Permissions:
    """Return the bus permissions of a node's Docker driver. An empty name means all nodes."""
    return Permissions(
        publish=tuple(_calls_of(subjects, Role.DOCKER, node)),
        subscribe=(f"{inbox(str(Principal(Role.DOCKER, node)))}.>",),
    )


def of_service(subjects: Subjects, service: str) -> Permissions:
    """Return the bus permissions of a component's replicas."""
    tables = [table for table in all_tables() if table.owner == service]
    own = [
        subject
        for table in tables
        for subject in (subjects.delta(table), subjects.delta_batch(table, "*"), subjects.beacon(table))
    ]
    if any(kind.edition for kind in kinds_of(service).values()):  # to check that all replicas know the kind
        own.append(subjects.request("*", REPLICA_STATUS.name))
    if service == Role.POLICY:  # to check that all replicas can share rules
        own.append(subjects.request(service, REPLICA_STATUS.name))
    return Permissions(
        publish=(
            *own,
            *([subjects.pod_changes()] if service == Role.IDENTITY else []),
            *([subjects.secret_changes()] if service == Role.POLICY else []),
            *_calls_of(subjects, Role(service), service),
            subjects.request("*", PROCESS_CERTIFICATE.name),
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
            *discovery_subjects(service),
            f"{inbox(f'{service}.*')}.>",
        ),
    )


def of_kubernetes(subjects: Subjects) -> Permissions:
    """Return the bus permissions of the Kubernetes watcher, which also observes flows."""
    service = of_service(subjects, Role.KUBERNETES)
    return Permissions((*service.publish, subjects.observe()), (*service.subscribe, subjects.flow("*")))


def of_admin(subjects: Subjects, name: str) -> Permissions:
    """Return the bus permissions of an admin, whose policy changes carry the admin's name."""
    return Permissions(
        publish=(
            *(subjects.request(service) for service in (*ELECTED, Role.HUBBLE)),
            f"{subjects.request('ipam')}.*",
            f"{subjects.request('identity')}.*",
            f"{subjects.request('policy')}.{name}",
            *_calls_of(subjects, Role.ADMIN, name),
            subjects.every("node"),
            subjects.every("snapshot"),
            subjects.observe(),
            f"{DISCOVERY}.>",
        ),
        subscribe=_readable_subjects(subjects, Principal(Role.ADMIN, name)),
    )


def of_observer(subjects: Subjects, name: str) -> Permissions:
    """Return the bus permissions of a read-only user."""
    return Permissions(
        publish=(
            *_calls_of(subjects, Role.OBSERVER, name),
            subjects.every("snapshot"),
            subjects.observe(),
            f"{DISCOVERY}.>",
        ),
        subscribe=_readable_subjects(subjects, Principal(Role.OBSERVER, name)),
    )


def of_hubble(subjects: Subjects) -> Permissions:
    """Return the bus permissions of hubble's replicas. They may observe, call each other, and reply
    to the roles that may call them.
    """
    callers = (Role.ADMIN, Role.OBSERVER, Role.HUBBLE, Role.OPERATOR)
    mutual = subjects.request("history")
    return Permissions(
        publish=(*of_observer(subjects, "*").publish, mutual, *(f"{inbox(f'{role}.*')}.>" for role in callers)),
        subscribe=(
            *_readable_subjects(subjects, Principal(Role.HUBBLE, "*")),
            subjects.request("hubble"),
            mutual,
            *discovery_subjects(Role.HUBBLE),
        ),
    )


def _calls_of(subjects: Subjects, role: Role, name: str) -> Iterator[str]:
    """Yield the subjects of the calls that list a role. ``name`` is the caller's own name."""
    for call in (each for each in all_calls() if role in each.callers):
        if call.component == Role.AGENT:
            yield subjects.node(NodeName(name if role is Role.DOCKER and name else "*"), call.name)
        elif issubclass(call.request, SignedMessage):
            is_for_any_node = issubclass(call.request, NodeMessage) and role is not Role.AGENT
            yield f"{subjects.request(call.component, call.name)}.{'*' if is_for_any_node else name}"
        else:
            yield subjects.request(call.component, call.name)


def _readable_subjects(subjects: Subjects, person: Principal) -> tuple[str, ...]:
    tables = (subjects.every("delta"), subjects.every("beacon"))
    return (
        *tables,
        subjects.flow("*"),
        subjects.flow(),
        subjects.drift(),
        subjects.events(),
        subjects.shadow(),
        f"{inbox(str(person))}.>",
    )
