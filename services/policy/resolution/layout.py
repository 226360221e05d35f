"""Makes agents reload resolved policy when a leader resolves differently than its predecessor.

Resolved policy depends on the release and on some settings, not only on etcd. After a rolling
restart, deltas would therefore be applied to rows that they do not fit. The leader records what it
resolves with, and every replica discards its changelog at the revision of that write.
"""

import asyncio
import json
from typing import Final

from cilia.contracts.keys import Keys
from cilia.kvstore import Etcd, Txn, put, value_is
from services.policy.config import Config

LAYOUT_VERSION: Final = 1
"""Raise it when the engine computes other entries from the same policies."""


def layout_key(keys: Keys) -> str:
    """Return the etcd key of the record. The roles of format version 2 permit its prefix."""
    return f"{keys.progress('policy')}/layout"


async def record_layout(etcd: Etcd, keys: Keys, config: Config) -> None:
    """Write the record unless it is current, and then wait until cancelled."""
    key = layout_key(keys)
    value = json.dumps((LAYOUT_VERSION, config.probes_pass, sorted(config.shared_secret_namespaces))).encode()
    await etcd.txn(Txn((value_is(key, value),), (), (put(key, value),)))
    await asyncio.Event().wait()
