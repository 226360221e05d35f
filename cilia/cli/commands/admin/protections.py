"""Describes what a restore needs, and which protections it would weaken.

Any change of a policy is listed, because both a removed and a returning policy can allow traffic.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.tables import PolicyObject
from cilia.runtime.pki.sealing import SECRETS_KEY, sealing_key_id
from cilia.store.kvstore.database import open_database
from cilia.store.kvstore.snapshot import SECRET_KEYS


class ProtectionState(NamedTuple):
    """The parts of an etcd database that protect something."""

    values: Mapping[str, bytes]
    has_authentication: bool = False


class _KeyKind(NamedTuple):
    """A kind of key, and the sentences for its removal, change and return. Empty: harmless."""

    pattern: str
    """Expression for the whole key. Its group is the object's name."""
    removed: str = ""
    changed: str = ""
    returns: str = ""
    read: Callable[[bytes], object] = bytes
    """Returns the part of a stored value that matters."""


def _decode_policy(value: bytes) -> Any:
    return msgspec.json.decode(msgspec.json.decode(value, type=PolicyObject).document)


def _decode_object(value: bytes) -> object:
    return msgspec.json.decode(value, type=ServiceObject).spec


def _describe_enforcement(value: bytes) -> str:
    spec = _decode_policy(value)["spec"]
    clusters = f", peer clusters {spec['peerClusters']}" if "peerClusters" in spec else ""
    return f"mode {spec.get('mode', 'default')}, audit {'on' if spec.get('audit') else 'off'}{clusters}"


def _describe_exposure(value: bytes) -> str:
    if not isinstance(spec := _decode_object(value), ServiceSpec):
        raise TypeError("not a Service")
    ranges = ", ".join(spec.balancing.source_ranges)
    sources = f"all sources but {ranges}" if ranges and spec.balancing.denies_ranges else ranges or "all sources"
    return f"{spec.type} for {sources}"


_ROOT: Final = r"cilia/v1/[^/]+/"
_ANY_OBJECT: Final = ("{name} is removed", "{name} returns to an earlier version", "deleted {name} returns")
_KINDS: Final = (
    _KeyKind(
        _ROOT + "policies/(CiliaEnforcement)//cluster",
        "enforcement changes from '{now}' to the default",
        "enforcement changes from '{now}' to '{then}'",
        "enforcement changes from the default to '{then}'",
        _describe_enforcement,
    ),
    _KeyKind(
        _ROOT + "policies/(.+)",
        "policy {name} is removed",
        "policy {name} returns to an earlier version",
        "deleted policy {name} returns",
        _decode_policy,
    ),
    _KeyKind(
        _ROOT + "services/Service/(.+)",
        changed="Service {name} changes from {now} to {then}",
        returns="deleted Service {name} returns, as {then}",
        read=_describe_exposure,
    ),
    _KeyKind(_ROOT + "services/(?!Endpoint)(.+)", *_ANY_OBJECT, _decode_object),
    _KeyKind(_ROOT + "objects/(.+)", *_ANY_OBJECT, _decode_policy),
    _KeyKind(
        "cilia/policy-secrets/v1/[^/]+/(.+)",
        "secret {name} is removed",
        "secret {name} was stored again since the backup, and returns to the backup's value",
        "deleted secret {name} returns",
    ),
    _KeyKind("cilia/secrets/v1/[^/]+/(.+)", changed="the credentials for cluster {name} return to the backup's"),
    _KeyKind(
        _ROOT + "mesh/remotes/(.+)",
        "cluster {name} is disconnected, so policies treat its pods as the world",
        "the connection to cluster {name} returns to earlier settings",
        "disconnected cluster {name} is connected again",
    ),
    _KeyKind(
        _ROOT + "nodes/(.+)",
        returns="deleted node {name} returns with any WireGuard key that it had, unless an agent remembers its deletion",
    ),
    _KeyKind(
        _ROOT + "progress/([^/]+)/clear-secrets", returns="the {name} component stores its secrets unencrypted again"
    ),
)


def read_state(path: Path) -> ProtectionState:
    """Read a backup or a member's database, or raise UnreadableDatabase."""
    with open_database(path) as database:
        values = database.current("|".join(kind.pattern for kind in _KINDS).encode())
        return ProtectionState(values, database.has_authentication())


def describe_weakening(now: ProtectionState, backup: ProtectionState) -> Iterator[str]:
    """Yield a sentence for each difference that may weaken a protection."""
    if now.has_authentication and not backup.has_authentication:
        yield "etcd stops enforcing the components' permissions; run 'cilia pki authorize' afterwards"
    for key in sorted({key for key, _ in now.values.items() ^ backup.values.items()}):
        sentences = (_describe_change(kind, key, now.values.get(key), backup.values.get(key)) for kind in _KINDS)
        if sentence := next(filter(None, sentences), ""):
            yield sentence


def describe_needed_keys(backup: ProtectionState) -> Iterator[str]:
    """Yield a sentence for each key that the backup needs, and for its clear secrets."""
    used = Counter(sealing_key_id(value) for key, value in backup.values.items() if re.match(SECRET_KEYS, key.encode()))
    for key, count in sorted(used.items()):
        amount = f"{count:,} {'secret' if count == 1 else 'secrets'}"
        if key:
            yield (
                f"the backup has {amount} encrypted with the key {key}, which is not in the backup. A restore needs "
                f"{SECRETS_KEY} from the PKI directory's 'authority', or from the Kubernetes Secret cilia-authority. "
                "Without that key, everything but these secrets is restored"
            )
        else:
            yield f"the backup has {amount} in clear text, so keep the file private"


def _describe_change(kind: _KeyKind, key: str, now: bytes | None, then: bytes | None) -> str:
    if not (match := re.fullmatch(kind.pattern, key)):
        return ""
    name = match[1].replace("//", "/")
    try:
        current, earlier = (kind.read(each) if each else each for each in (now, then))
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return f"{key} differs, but is damaged and cannot be compared"
    sentence = kind.removed if then is None else kind.returns if now is None else kind.changed
    return "" if current == earlier else sentence.format(name=name, now=current, then=earlier)
