"""Creates the Kubernetes Secrets with Cilia's certificates, and renews them before they expire.

Several replicas of the certificate issuer may do this concurrently. Each write includes the
resource version that was read, so one issuer succeeds and the others read again.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Final

from cilia.contracts.installation import (
    ADMIN_SECRET,
    AUTHORITY_SECRET,
    CLUSTER_KEY,
    OBSERVER_SECRET,
    SECRET_LABELS,
    SECRET_USER,
    TRUST_SECRET,
    URLS_KEY,
)
from cilia.contracts.principals import ELECTED, Principal, Role
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE
from cilia.runtime.pki.authority import IssuedCert, make_authority, read_certificate
from cilia.runtime.pki.sealing import KEY_HOLDERS, SECRETS_KEY, make_key
from cilia.runtime.pki.secret import AUTHORITY_NAMES, extra_authority
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import Conflict, NotFound
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.resources import SECRETS
from services.kubernetes.enrolment.certificates import Files, Signer
from services.kubernetes.enrolment.config import Config

log = logging.getLogger(__name__)

MEMBERS_SECRET: Final = "cilia-etcd-members"
ADMIN: Final = Principal(Role.ADMIN, SECRET_USER)
"""The principal of every user who can read the admin Secret."""
OBSERVER: Final = Principal(Role.OBSERVER, SECRET_USER)


class _Metadata(Metadata, frozen=True):
    annotations: dict[str, str] | None = None


class Secret(Part, frozen=True):
    """A Kubernetes Secret. msgspec decodes the base64 values."""

    metadata: _Metadata = _Metadata()
    data: dict[str, bytes] | None = None


@dataclass(frozen=True, slots=True)
class Keyring:
    """Content of the Secrets, as far as an issuer needs it."""

    signer: Signer
    peer_signer: Signer
    generations: Mapping[Principal, str]
    authority_entries: Files = field(repr=False)
    """All entries of the authorities' Secret."""


async def ensure_secrets(client: Client, config: Config, now: datetime) -> Keyring:
    """Create or renew all Secrets, and return their contents.

    Raises:
        Unavailable: The API server does not respond, or rejects a request.
        BadConfig: The Secret of the certificate authorities lacks a key.
    """
    keep = partial(_update_secret, client, config.namespace)
    keys = await keep(
        AUTHORITY_SECRET, lambda files: {SECRETS_KEY: make_key(), **(files or _make_authorities(config.cluster, now))}
    )
    try:
        of_cluster, of_peers = (IssuedCert(keys[f"{name}.crt"], keys[f"{name}.key"]) for name in AUTHORITY_NAMES)
    except KeyError as error:
        raise BadConfig(
            "data", error.args[0], source="Secret cilia-authority", reason="the Secret lacks this entry"
        ) from None
    signer = Signer(of_cluster, config.hosts, also_trusted=extra_authority(keys, "cluster"))
    peer_signer = Signer(of_peers, config.hosts, is_of_peers=True, also_trusted=extra_authority(keys, "peers"))
    # This is a separate Secret, because a node can read all of a Secret if its pod mounts any part.
    await keep(TRUST_SECRET, lambda _: {CA_FILE: signer.trusted})
    place = {URLS_KEY: config.nats_urls.encode(), CLUSTER_KEY: config.cluster.encode()}

    def renew(role: Role, files: Files) -> Files:
        shared = {SECRETS_KEY: keys[SECRETS_KEY]} if role in KEY_HOLDERS else {}
        return {**signer.renew(Principal(role), files, now), **shared}

    kept = [await keep(f"cilia-{role}", partial(renew, role)) for role in (*ELECTED, Role.HUBBLE)]
    kept.append(await keep(ADMIN_SECRET, lambda files: {**signer.renew(ADMIN, files, now), **place}))
    kept.append(await keep(OBSERVER_SECRET, lambda files: {**signer.renew(OBSERVER, files, now), **place}))
    holders = (read_certificate(files[CERTIFICATE]) for files in kept)
    return Keyring(signer, peer_signer, {holder.principal: holder.generation for holder in holders}, keys)


async def record_members(client: Client, namespace: str, peer_urls: Iterable[str], *, cluster: str) -> None:
    """Store etcd's member list, one URL per line, for a leader that has lost its record.

    The chart's admission policy reads the cluster's name from an annotation, because
    it cannot decode a Secret's data.

    Raises:
        Unavailable: The API server does not respond, or refuses.
    """
    files = {"members": "\n".join(sorted(peer_urls)).encode()}
    annotations = {"cilia.io/cluster": cluster}
    await _update_secret(client, namespace, MEMBERS_SECRET, lambda _: files, annotations=annotations)


def _make_authorities(cluster: str, now: datetime) -> Files:
    files: dict[str, bytes] = {}
    for name in AUTHORITY_NAMES:
        made = make_authority(f"cilia {cluster} {name}", now)
        files |= {f"{name}.crt": made.certificate, f"{name}.key": made.key}
    return files


async def _update_secret(
    client: Client,
    namespace: str,
    name: str,
    desire: Callable[[Files], Files],
    *,
    annotations: dict[str, str] | None = None,
) -> Files:
    """Update a Secret to ``desire(current data)``, retry on conflict, and return the new data."""
    path = SECRETS.path(f"{namespace}/{name}")
    while True:
        found = Secret()
        with suppress(NotFound):
            found = await client.call(Request("GET", path), Secret)
        desired, version = desire(found.data or {}), found.metadata.resource_version
        present = found.metadata.annotations or {}
        merged = present | (annotations or {})
        if (desired, merged) == (found.data, present):
            return desired
        metadata = {"name": name, "labels": SECRET_LABELS, "annotations": merged, "resourceVersion": version}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": desired}
        method, target = ("PUT", path) if version else ("POST", SECRETS.path(f"{namespace}/"))
        with suppress(Conflict):
            await client.call(Request(method, target, body=body), Part)
            log.info("wrote the Secret %s", name)
            return desired
