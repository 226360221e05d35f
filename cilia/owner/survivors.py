"""Rewrites live state, such as nodes and endpoints, from memory after an etcd restore."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from cilia.kvstore import Etcd, Record, Txn, absent, delete, put, unchanged

log = logging.getLogger(__name__)

ATTEMPTS: Final = 5
"""Each is lost only to others who write the same rows at once."""
KEYS_AT_ONCE: Final = 50


@dataclass(frozen=True, slots=True)
class Survivors:
    """All rows below some prefixes.

    Attributes:
        rows: Returns them by key, as the service has last heard of them.
    """

    prefixes: tuple[str, ...]
    rows: Callable[[], Mapping[str, bytes]]


class Step(NamedTuple):
    """A key to write, or to remove (None), if it is still of ``revision``; 0: absent."""

    key: str
    value: bytes | None
    revision: int


def plan(rows: Mapping[str, bytes], records: Iterable[Record]) -> list[Step]:
    """Return what makes ``records`` the same as ``rows``; only differences are written."""
    found = {record.key: record for record in records}
    steps = [Step(key, None, record.mod_revision) for key, record in found.items() if key not in rows]
    for key, value in rows.items():
        record = found.get(key)
        if record is None or record.value != value:
            steps.append(Step(key, value, record.mod_revision if record else 0))
    return steps


async def write_survivors(etcd: Etcd, survivors: Survivors) -> None:
    """Write what a restored etcd lacks and remove what it has too much.

    What others change all the time is left to them.

    Raises:
        Unavailable: Some of it may be written.
    """
    rows = survivors.rows()
    for _ in range(ATTEMPTS):
        records = [record for prefix in survivors.prefixes for record in (await etcd.range(prefix))[0]]
        steps = plan(rows, records)
        parts = [steps[at : at + KEYS_AT_ONCE] for at in range(0, len(steps), KEYS_AT_ONCE)]
        log.warning("writing %d rows below %s back to the restored etcd", len(steps), ", ".join(survivors.prefixes))
        outcomes = await asyncio.gather(*(etcd.txn(_transaction(part)) for part in parts))
        if all(outcome.succeeded for outcome in outcomes):
            return


def _transaction(steps: Iterable[Step]) -> Txn:
    part = tuple(steps)
    conditions = [unchanged(step.key, step.revision) if step.revision else absent(step.key) for step in part]
    return Txn(conditions, [delete(step.key) if step.value is None else put(step.key, step.value) for step in part])
