"""Keeps the certificate authorities of a Kubernetes installation in one Secret. No I/O.

::

    cluster.crt, cluster.key              signs the certificates of clients and servers
    cluster-next.crt, cluster-next.key    after "prepare": trusted, but not signing yet
    cluster-former.crt                    after "switch": trusted, but no longer signing
    peers...                              the same keys, for connections between servers
    secrets.key                           encrypts secrets in etcd; no step changes it
    peer.NAME.crt                         a remote cluster's latest certificate, or "revoked"
    pending                               the step that not all pods have loaded yet
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.authority import IssuedCert, extend, make_authority
from cilia.runtime.pki.errors import NotRenewed, WrongPhase
from cilia.runtime.pki.renewal import holder_of, is_due, is_same_holder, is_signed_by

AUTHORITY_NAMES: Final = ("cluster", "peers")
PENDING: Final = "pending"


def extra_authority(keys: Mapping[str, bytes], name: str) -> bytes:
    """Return the certificate that is trusted in addition to the signing one, if there is any."""
    return keys.get(f"{name}-next.crt", b"") + keys.get(f"{name}-former.crt", b"")


def newest_authority(keys: Mapping[str, bytes]) -> IssuedCert:
    """Return the cluster's prepared authority, or else the signing one."""
    name = "cluster-next" if "cluster-next.crt" in keys else "cluster"
    return IssuedCert(keys[f"{name}.crt"], keys[f"{name}.key"])


def peer_entry(peer: Principal) -> str:
    """Return the name of the entry with a remote cluster's latest certificate."""
    return f"{peer}.crt"


def renew_peer(keys: Mapping[str, bytes], shown: bytes, now: datetime) -> bytes:
    """Return a remote cluster's certificate, renewed for the same key if it is due.

    A certificate of release 0.4 has no entry, and is renewed until the cluster gets another.

    Raises:
        NotRenewed: The certificate is not a remote cluster's latest, or its authority is gone.
    """
    names = (name for name in ("cluster", "cluster-next") if f"{name}.key" in keys)
    signers = (IssuedCert(keys[f"{name}.crt"], keys[f"{name}.key"]) for name in names)
    holder, signer = holder_of(shown), next((each for each in signers if is_signed_by(shown, each.certificate)), None)
    if holder is None or signer is None or holder.principal.role is not Role.PEER:
        raise NotRenewed("the request is not a remote cluster's certificate from the current CA")
    if not is_same_holder(shown, keys.get(peer_entry(holder.principal), shown)):
        raise NotRenewed(f"this certificate of {holder.principal} was revoked or replaced; run 'cilia mesh rotate'")
    return extend(signer, shown, now) if is_due(holder, signer.certificate, now) else shown


def begin_step(keys: Mapping[str, bytes], step: str, now: datetime) -> dict[str, bytes]:
    """Return the keys after ``prepare``, ``switch`` or ``retire``, with that step pending.

    Repeating the pending step changes nothing.

    Raises:
        WrongPhase: Another step comes first.
    """
    changed = {**keys, PENDING: step.encode()}
    if pending := keys.get(PENDING, b"").decode():
        if pending != step:
            raise WrongPhase(step, f"the CA rotation step {pending!r} has not finished; run it again")
        return changed
    due = "switch" if "cluster-next.crt" in keys else "retire" if "cluster-former.crt" in keys else "prepare"
    if step != due:
        raise WrongPhase(step, f"the CA rotation must run in order, and the next step is {due!r}")
    for name in AUTHORITY_NAMES:
        if step == "prepare":
            made = make_authority(f"cilia {name} {now:%Y-%m-%dT%H:%M:%SZ}", now)
            changed |= {f"{name}-next.crt": made.certificate, f"{name}-next.key": made.key}
        elif step == "switch":
            changed[f"{name}-former.crt"] = keys[f"{name}.crt"]
            changed |= {f"{name}.{part}": changed.pop(f"{name}-next.{part}") for part in ("crt", "key")}
        else:
            del changed[f"{name}-former.crt"]
    return changed
