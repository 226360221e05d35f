"""Caches which secrets each gateway may read, as the loadbalancer has stored it. No I/O."""

from contextlib import suppress

from msgspec import DecodeError
from msgspec.json import decode

from cilia.contracts.gateway_secrets import SecretAccess, access_keys
from cilia.contracts.keys import Keys
from cilia.runtime.concurrency.notify import Wakeup
from cilia.store.kvstore import Changes, Reset


class GatewayAccess:
    """The records of all gateways that name secrets.

    Attributes:
        revision: The revision at which the records last changed.
        changed: Set when the records or their secrets may have changed.
    """

    def __init__(self) -> None:
        self.records: dict[str, SecretAccess] = {}
        self.revision = 0
        self.changed = Wakeup()

    def apply(self, step: Reset | Changes, keys: Keys) -> None:
        """Apply a step of etcd. An unreadable record grants nothing until its writer repairs it."""
        prefix = access_keys(keys)
        written: dict[str, bytes | None]
        if isinstance(step, Reset):
            written = dict.fromkeys(prefix + gateway for gateway in self.records)
            written |= {each.key: each.value for each in step.below(prefix)}
        else:
            written = {e.key: None if e.removed else e.record.value for e in step.events_below(prefix)}
            if self.records and any(each.key == keys.secrets_version for each in step.events):
                self.changed.set()
        for key, value in written.items():
            self.records.pop(gateway := key.removeprefix(prefix), None)
            if value:
                with suppress(DecodeError, UnicodeDecodeError):
                    self.records[gateway] = decode(value, type=SecretAccess)
            self.revision = step.revision
            self.changed.set()

    def users(self, *, only_imported: bool = False) -> dict[str, list[str]]:
        """Return, for each secret, the keys of the gateways' objects that may read it."""
        users: dict[str, list[str]] = {}
        for _, record in sorted(self.records.items()):
            for name in record.secrets if record.is_imported or not only_imported else ():
                users.setdefault(name, []).append(record.user)
        return users
