"""Stores ``cluster_id`` and ``cluster_id_bits`` in etcd. They define the range of identities.

The code calls this pair the *numbering*. At startup, each replica compares its settings with the
stored values. It may change them only if ``former_cluster_id`` and ``former_cluster_id_bits`` match
the stored values, and no remote cluster is connected. A replica with outdated settings therefore
cannot undo a change.
"""

import logging
from typing import Final

import msgspec

from cilia.contracts.identities import Numbering
from cilia.contracts.keys import Keys
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import Etcd, Txn, absent, absent_prefix, connect_kvstore, put, unchanged
from services.identity.config import Config

log = logging.getLogger(__name__)

NUMBERING_DECODER: Final = msgspec.json.Decoder(Numbering)


def check_change(stored: Numbering, wanted: Numbering, previous: Numbering, remotes: list[str]) -> None:
    """Reject a new numbering that is not confirmed, or while remote clusters are connected.

    Raises:
        BadConfig: The error names the setting that differs, and how to proceed.
    """
    field = "cluster_id" if wanted.cluster_id != stored.cluster_id else "cluster_id_bits"
    has = f"the cluster has ID {stored.cluster_id} ({stored.cluster_id_bits} bits)"
    keep = f"to keep it, set {field}={getattr(stored, field)} (CILIA_{field.upper()})"
    consent = f"former_cluster_id={stored.cluster_id} and former_cluster_id_bits={stored.cluster_id_bits}"
    if remotes:
        change = f"to change it, do that first, then run `cilia mesh disconnect`, and set {consent} with the new ID"
        reason = f"{has} and is connected to {', '.join(remotes)}; {keep}; {change}"
    elif previous != stored:
        reason = f"{has}, and all replicas must agree; {keep}; to change it, also set {consent}"
    else:
        return
    raise BadConfig(field, getattr(wanted, field), reason=reason)


async def with_kept_id(config: Config) -> Config:
    """Return the settings with the stored cluster ID, if ``keep_cluster_id`` applies.

    Raises:
        Unavailable: etcd does not respond.
    """
    if not config.keep_cluster_id or config.cluster_id or config.former_cluster_id:
        return config
    async with connect_kvstore(config.etcd, timeout_seconds=config.nats.connect_seconds) as etcd:
        records, _ = await etcd.range(Keys(config.cluster).numbering)
    if not records:
        return config
    stored = NUMBERING_DECODER.decode(records[0].value).cluster_id
    log.info("keeping the stored cluster ID %d, because cluster_id is not set", stored)
    return msgspec.structs.replace(config, cluster_id=stored)


async def store_if_absent(etcd: Etcd, keys: Keys, numbering: Numbering) -> None:
    """Store the numbering again if its etcd key was deleted.

    Raises:
        Unavailable: etcd does not respond.
    """
    await etcd.txn(Txn((absent(keys.numbering),), (put(keys.numbering, msgspec.json.encode(numbering)),)))


async def store_numbering(etcd: Etcd, keys: Keys, wanted: Numbering, previous: Numbering) -> None:
    """Store the numbering ``wanted``. A cluster that has always used the default stores nothing.

    Raises:
        BadConfig: See :func:`check_change`.
        Unavailable: etcd does not respond.
    """
    while True:
        records, _ = await etcd.range(keys.numbering)
        stored = NUMBERING_DECODER.decode(records[0].value) if records else Numbering()
        if stored == wanted:
            return
        conditions = [absent(keys.numbering)]
        if records:
            remotes = [each.key.removeprefix(keys.remotes) for each in (await etcd.range(keys.remotes))[0]]
            check_change(stored, wanted, previous, remotes)
            conditions = [unchanged(keys.numbering, records[0].mod_revision), absent_prefix(keys.remotes)]
        if (await etcd.txn(Txn(conditions, (put(keys.numbering, msgspec.json.encode(wanted)),)))).succeeded:
            log.info("changed the cluster ID to %d (%d bits)", wanted.cluster_id, wanted.cluster_id_bits)
            return
