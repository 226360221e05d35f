"""Makes agents reload their policy map entries after an upgrade or a change of settings.

Agents normally receive only incremental updates. Another release or other settings can produce
different entries from the same policies, so the updates would not match what the agents have. A
starting replica therefore records in etcd how it computes entries (its *layout*). That write makes
every replica discard its log of updates, which forces the agents to reload.

During a rolling restart, an old replica may still serve the reload. Each replica that starts
therefore repeats the write. The last one starts when no old replica is left.

The record also selects the form (:mod:`.form`).
"""

from typing import Final

from cilia.contracts.keys import Keys
from cilia.contracts.kinds import kinds_of
from cilia.store.kvstore import Etcd, Txn, get, put, unchanged_prefix
from services.policy.config import Config

LAYOUT_VERSION: Final = 3
"""Raise it when the engine computes other entries from the same policies."""
ROLLOUT_SECONDS: Final = 24 * 3600
UNCHANGED: Final = b"0"
"""The time in the record of a cluster that has had no policies with any other layout."""
_SHARED: Final = b" shared:"


def layout_key(keys: Keys) -> str:
    """Return the key of the record ``<time> <layout>``, which format version 2's roles permit."""
    return f"{keys.progress('policy')}/layout"


def requires_reload(record: bytes | None) -> bool:
    """Return True if agents may have rows of another layout when this record is written."""
    return record is not None and record.partition(b" ")[0] != UNCHANGED


def shared_epoch(record: bytes | None) -> int:
    """Return the epoch in which a record selects the shared form; 0 if it selects the flat form.

    A record from a backup has an earlier epoch, and does not count.
    """
    text = (record or b"").partition(_SHARED)[2]
    return int(text) if text.isdigit() else 0


def with_form(record: bytes, epoch: int) -> bytes:
    """Return a record that selects the shared form in an epoch, or the flat form (0)."""
    return record.partition(_SHARED)[0] + (b"%s%d" % (_SHARED, epoch) if epoch else b"")


def first_record(config: Config) -> bytes:
    """Return the record of a cluster that has only ever had this replica's layout."""
    layout = f"{LAYOUT_VERSION} {config.probes_pass} {','.join(sorted(config.shared_secret_namespaces))}"
    if not config.http_normalize_path:
        layout += " raw-paths"
    if config.beside_cilium:
        layout += " beside-cilium"
    layout += "".join(f" {name}" for name, kind in kinds_of("policy").items() if kind.edition)
    return UNCHANGED + b" " + layout.encode()


async def record_layout(etcd: Etcd, keys: Keys, config: Config, now_seconds: float) -> None:
    """Write the record if this replica's layout is new, or is still being rolled out."""
    key, layout = layout_key(keys), first_record(config).partition(b" ")[2]
    while True:
        read = await etcd.txn(Txn((), (get(key), get(keys.policy_cause))))
        found = {each.key: each.value for each in read.records}
        since, _, recorded = with_form(found.get(key, b""), 0).partition(b" ")
        if recorded != layout or not since.isdigit():
            since = b"%d" % now_seconds if keys.policy_cause in found else UNCHANGED
        elif since == UNCHANGED or now_seconds > int(since) + ROLLOUT_SECONDS:
            return
        record = with_form(since + b" " + layout, shared_epoch(found.get(key)))
        if (await etcd.txn(Txn((unchanged_prefix(key, read.revision),), (put(key, record),)))).succeeded:
            return
