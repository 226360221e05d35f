"""Makes agents reload their policy map entries after an upgrade or a change of settings.

Agents normally receive only incremental updates. Another release or other settings can produce
different entries from the same policies, so the updates would not match what the agents have. A
starting replica therefore records in etcd how it computes entries (its *layout*). That write makes
every replica discard its log of updates, which forces the agents to reload.

During a rolling restart, an old replica may still serve the reload. Each replica that starts
therefore repeats the write. The last one starts when no old replica is left.
"""

from typing import Final

from cilia.contracts.keys import Keys
from cilia.contracts.kinds import kinds_of
from cilia.kvstore import Etcd, Txn, get, put
from services.policy.config import Config

LAYOUT_VERSION: Final = 2
"""Raise it when the engine computes other entries from the same policies."""
ROLLOUT_SECONDS: Final = 24 * 3600
UNCHANGED: Final = b"0"
"""The time in the record of a cluster that has had no policies with any other layout."""


def layout_key(keys: Keys) -> str:
    """Return the key of the record ``<time> <layout>``, which format version 2's roles permit."""
    return f"{keys.progress('policy')}/layout"


def requires_reload(record: bytes | None) -> bool:
    """Return True if agents may have rows of another layout when this record is written."""
    return record is not None and record.partition(b" ")[0] != UNCHANGED


async def record_layout(etcd: Etcd, keys: Keys, config: Config, now_seconds: float) -> None:
    """Write the record if this replica's layout is new, or is still being rolled out."""
    key = layout_key(keys)
    layout = f"{LAYOUT_VERSION} {config.probes_pass} {','.join(sorted(config.shared_secret_namespaces))}".encode()
    if not config.http_normalize_path:
        layout += b" raw-paths"
    layout += "".join(f" {name}" for name, kind in kinds_of("policy").items() if kind.edition).encode()
    found = {each.key: each.value for each in (await etcd.txn(Txn((), (get(key), get(keys.policy_cause))))).records}
    since, _, recorded = found.get(key, b"").partition(b" ")
    if recorded != layout or not since.isdigit():
        since = b"%d" % now_seconds if keys.policy_cause in found else UNCHANGED
    elif since == UNCHANGED or now_seconds > int(since) + ROLLOUT_SECONDS:
        return
    await etcd.txn(Txn((), (put(key, since + b" " + layout),)))
