"""Decodes etcd changes of policies, identities, endpoints and Services into events. No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

import msgspec

from cilia.contracts.gateway_denials import gateway_of_admissions
from cilia.contracts.host_policy import is_host_version
from cilia.contracts.identities import FIRST_ALLOCATED, PREFIX_SCOPE
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.keys import Cause, Keys
from cilia.contracts.labels import Label, Labels
from cilia.contracts.node_addresses import AddressLabels, address_keys
from cilia.contracts.service_parts import read_part, unreadable_part
from cilia.contracts.tables import Endpoint, EndpointKey, PolicyObject
from cilia.model.policy.engine.clusters import remote_labels
from cilia.model.policy.engine.events import NetworksChanged, PolicyPut, ServiceChanged
from cilia.model.policy.engine.gateway_admissions import admitting_policy, decode_admissions
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from cilia.model.policy.stored.networks import read_networks, unreadable_networks
from cilia.model.policy.stored.policies import unreadable_row
from services.policy.hosts.records import DocumentEvent, Version, VersionEvent
from services.policy.resolution.identity_nodes import MAX_ID
from services.policy.resolution.layout import layout_key, requires_reload, shared_epoch

_ENDPOINT_DECODER: Final = msgspec.json.Decoder(Endpoint)
_POLICY_DECODER: Final = msgspec.json.Decoder(PolicyObject)
_ADDRESS_LABELS_DECODER: Final = msgspec.json.Decoder(AddressLabels)
_CAUSE_DECODER: Final = msgspec.json.Decoder(Cause)
_parse_label: Final = lru_cache(maxsize=8192)(Label.parse)


@dataclass(frozen=True, slots=True)
class PolicyEvent:
    """A policy was applied (``row``) or deleted (None)."""

    key: str
    row: PolicyObject | None


@dataclass(frozen=True, slots=True)
class IdentityEvent:
    """An identity was added, or was deleted (``labels`` is None)."""

    identity: Identity
    labels: Labels | None


@dataclass(frozen=True, slots=True)
class CauseEvent:
    """Cause of the change of policies at this revision."""

    cause: Cause


@dataclass(frozen=True, slots=True)
class AddressEvent:
    """The address of a node or an API server got labels, or lost them (None)."""

    prefix: str
    labels: AddressLabels | None


@dataclass(frozen=True, slots=True)
class LayoutEvent:
    """The layout record has changed (:mod:`services.policy.resolution.layout`)."""

    requires_reload: bool
    shared_epoch: int


Event = (
    LayoutEvent
    | PolicyEvent
    | PolicyPut
    | AddressEvent
    | IdentityEvent
    | EndpointEvent
    | ServiceChanged
    | NetworksChanged
    | CauseEvent
    | DocumentEvent
    | VersionEvent
)


def read_event(keys: Keys, key: str, value: bytes | None) -> Event | None:
    """Decode a changed or deleted (None) key. Return None if policy does not depend on it."""
    if key.startswith(prefix := keys.endpoints):
        node, _, text = key.removeprefix(prefix).rpartition("/")
        number, row = int(text), None if value is None else _ENDPOINT_DECODER.decode(value)
        if not 0 <= number <= MAX_ID:
            raise ValueError(f"{text} is not a valid endpoint ID")
        return EndpointEvent(EndpointKey(NodeName(node), EndpointId(number)), row)
    if key.startswith(keys.policy_prefixes):
        return PolicyEvent(keys.object_key(key), None if value is None else _POLICY_DECODER.decode(value))
    if key.startswith(keys.identities):
        identity = Identity(int(key.removeprefix(keys.identities)))
        return IdentityEvent(identity, None if value is None else _read_labels(value))
    if key.startswith(keys.remote_identities):
        return _read_remote_identity(key.removeprefix(keys.remote_identities), value)
    if key.startswith(keys.services):
        return ServiceChanged(key.removeprefix(keys.services), None if value is None else read_part(value))
    if key.startswith(prefix := address_keys(keys)):
        return AddressEvent(key.removeprefix(prefix), None if value is None else _ADDRESS_LABELS_DECODER.decode(value))
    if key == keys.policy_cause:
        return None if value is None else CauseEvent(_CAUSE_DECODER.decode(value))
    return _read_rare_event(keys, key, value)


def _read_rare_event(keys: Keys, key: str, value: bytes | None) -> Event | None:
    if key.startswith((keys.pools, keys.remotes)):
        return NetworksChanged(key, None if value is None else read_networks(keys, key, value))
    if key == layout_key(keys):
        return LayoutEvent(requires_reload(value), shared_epoch(value))
    if gateway := gateway_of_admissions(keys, key):
        return PolicyPut(admitting_policy(gateway, decode_admissions(value) if value else ()))
    return _read_host_record(keys, key, value)


def _read_host_record(keys: Keys, key: str, value: bytes | None) -> DocumentEvent | VersionEvent | None:
    name = key.rpartition("/")[2]
    if key.startswith(keys.hosts.documents):
        return DocumentEvent(name, None if value is None else _POLICY_DECODER.decode(value))
    if key.startswith(keys.hosts.versions) and name.isdecimal() and is_host_version(int(name)):
        return VersionEvent(Identity(int(name)), None if value is None else msgspec.json.decode(value, type=Version))
    return None


def unreadable_event(keys: Keys, key: str) -> Event | None:
    """Return the event for a value that cannot be decoded, if skipping it would open traffic."""
    if key.startswith(keys.policy_prefixes):
        name = keys.object_key(key)
        return PolicyEvent(name, unreadable_row(name))
    if key.startswith(keys.services):
        name = key.removeprefix(keys.services)
        return ServiceChanged(name, unreadable_part(name))
    if key.startswith((keys.pools, keys.remotes)):
        return NetworksChanged(key, unreadable_networks(keys, key))
    if gateway := gateway_of_admissions(keys, key):
        return PolicyPut(admitting_policy(gateway, ()))
    return _read_host_record(keys, key, None)


def _read_labels(value: bytes) -> Labels:
    """Read canonical labels. Identities share the objects of their common labels."""
    return frozenset(map(_parse_label, filter(None, value.decode().split(";"))))


def _read_remote_identity(name: str, value: bytes | None) -> IdentityEvent:
    """Read ``<cluster>/<number>``. The cluster in the key overrides any cluster in the labels."""
    cluster, number = name.split("/")
    if not cluster or not FIRST_ALLOCATED <= int(number) < PREFIX_SCOPE:
        raise ValueError(f"{name} is not a valid remote-cluster pod identity")
    labels = None if value is None else remote_labels(_read_labels(value), cluster)
    return IdentityEvent(Identity(int(number)), labels)


def identities_of(events: Iterable[Event]) -> Iterator[Identity]:
    """Yield the identities that changed, or that have a new or changed endpoint."""
    for event in events:
        match event:
            case IdentityEvent(identity, _):
                yield identity
            case EndpointEvent(_, row) if row is not None:
                yield row.identity
