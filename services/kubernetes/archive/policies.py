"""Makes a copied policy history join the history of a rebuilt etcd.

A rollback undoes one entry after the other, so a missing entry would give a wrong result.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

import msgspec

from cilia.contracts.history import PolicyStep
from cilia.contracts.keys import Keys
from cilia.contracts.origins import is_imported
from cilia.contracts.tables import PolicyObject
from cilia.store.kvstore import Etcd, Record
from cilia.store.replica.history import is_portable, show_row


async def read_documents(etcd: Etcd, keys: Keys, revision: int) -> dict[str, str]:
    """Return the policies of a revision that do not come from Kubernetes."""
    documents = {}
    for prefix in keys.policy_prefixes:
        async for records, _ in etcd.pages(prefix, revision=revision):
            for record in records:
                with suppress(msgspec.DecodeError, UnicodeDecodeError):  # the history has no text for it either
                    if not is_imported((row := msgspec.json.decode(record.value, type=PolicyObject)).author):
                        documents[keys.object_key(record.key)] = row.document
    return documents


def users_steps(entries: Iterable[Record]) -> Iterator[PolicyStep]:
    """Yield the changes that users have made in this etcd."""
    for entry in entries:
        if not is_portable(entry.key) and not is_imported((change := show_row(entry).change).author):
            yield from change.steps


async def find_missing_steps(etcd: Etcd, keys: Keys, copied: Mapping[str, str]) -> tuple[PolicyStep, ...]:
    """Return the changes from the ``copied`` policies to those before etcd's own first entry."""
    entries, revision = await etcd.range(keys.policy_revisions)
    first = await read_documents(etcd, keys, revision)
    first |= {step.key: step.before for step in users_steps(sorted(entries, key=lambda each: -each.mod_revision))}
    steps = (PolicyStep(key, copied.get(key, ""), first.get(key, "")) for key in sorted({*copied, *first}))
    return tuple(step for step in steps if step.before != step.after)
