"""Records and checks the format version of the data that Cilia stores in etcd.

Each component records the version that it writes. Components read each other's keys, so a component
refuses to run if any other has recorded a newer version than it supports.
"""

from collections.abc import Iterable

from cilia.contracts.keys import Keys
from cilia.contracts.principals import ELECTED
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_format
from cilia.store.kvstore import Etcd, Record, Txn, absent, put, unchanged
from cilia.store.replica.migrations import migrate


def format_keys(keys: Keys) -> tuple[str, ...]:
    """Return the keys under which components record their format versions."""
    return tuple(keys.format_version(service) for service in ELECTED)


def check_formats(keys: Keys, records: Iterable[Record]) -> dict[str, int]:
    """Return the format versions among ``records``, by key.

    Raises:
        UnsupportedFormat: This release cannot read one of them.
    """
    wanted = frozenset(format_keys(keys))
    return {each.key: check_format(f"etcd (key {each.key})", each.value) for each in records if each.key in wanted}


async def upgrade_format(etcd: Etcd, keys: Keys, service: str) -> None:
    """Migrate a component's keys to the current format, and record its version.

    Any number of replicas may do this at the same time, and may be killed during it.

    Raises:
        UnsupportedFormat: A newer release has written to etcd. Nothing was changed.
        Unavailable: etcd does not respond. Calling again completes the migration.
    """
    key = keys.format_version(service)
    while True:
        records, _ = await etcd.range(keys.all_progress)
        recorded = check_formats(keys, records).get(key, UNVERSIONED)
        await migrate(etcd, keys, service)
        if recorded == FORMAT_VERSION:
            return
        as_read = next((unchanged(key, each.mod_revision) for each in records if each.key == key), absent(key))
        if (await etcd.txn(Txn((as_read,), (put(key, str(FORMAT_VERSION).encode()),)))).succeeded:
            return
