"""Tracks the shadow policies in the policies table, and the Services in etcd that they use."""

from collections.abc import Sequence
from functools import partial

from cilia.contracts.flows import RecordedFlow, ShadowVerdict
from cilia.contracts.service_parts import read_part, unreadable_part
from cilia.contracts.tables import PolicyObject
from cilia.kvstore import Changes, Reset
from cilia.owner.unreadable import Unreadable
from cilia.policy.engine.options import Options
from cilia.policy.engine.service_index import ServiceIndex
from cilia.policy.language.parse import ParsedPolicy, enforcement_among
from cilia.policy.observed.shadow import Shadows
from cilia.policy.stored.recovery import load_policy
from cilia.table.subscriber import TableSubscriber


class ShadowPolicies:
    """Follows the table. ``watch`` goes to the supervisor."""

    def __init__(self, policies: TableSubscriber[str, PolicyObject], *, remember: int, cluster: str) -> None:
        self._options = Options(cluster=cluster)
        self._table = policies
        self._remember = remember
        self._policies: dict[str, ParsedPolicy] = {}
        self._services = ServiceIndex()
        self._unreadable = Unreadable()
        self._shadows: Shadows | None = None
        """None: something has changed since they were made."""

    @property
    def count(self) -> int:
        """Number of policies in shadow."""
        return sum(each.policy.shadow for each in self._policies.values())

    def judge_all(self, flows: Sequence[RecordedFlow]) -> tuple[ShadowVerdict, ...]:
        """Return the verdicts on those flows in which a policy in shadow has a say.

        Raises:
            BadFlows: An end of a flow is none.
        """
        if self._shadows is None:
            self._shadows = self._read() if self.count else Shadows({})
        return self._shadows.judge_all(flows)

    async def watch(self) -> None:
        """Read policies as they change, until cancelled."""
        async for changes in self._table.changes():
            for change in changes:
                for key in change.removes:
                    self._policies.pop(key, None)
                    self._services.refer(key, frozenset())
                for key, row in change.upserts.items():
                    self._take(key, row)
            self._shadows = None

    def take_services(self, step: Reset | Changes, prefix: str) -> None:
        """Take what etcd tells of the objects of services, which are below a prefix."""
        values: dict[str, bytes | None]
        if isinstance(step, Reset):
            values = dict.fromkeys(self._services.parts) | {each.key: each.value for each in step.records}
        else:
            values = {each.key: None if each.removed else each.record.value for each in step.events}
        for key, value in values.items():
            if key.startswith(prefix):
                fallback = unreadable_part(key.removeprefix(prefix))
                part = None if value is None else self._unreadable.guard(key, partial(read_part, value), fallback)
                if self._services.concerned_by(key, part):
                    self._shadows = None
                self._services.put(key, part)

    def _read(self) -> Shadows:
        policies = {key: each.policy for key, each in self._policies.items()}
        options = enforcement_among(self._policies.values()).unaudited(self._options)
        named = self._services.find(each for policy in policies.values() for each in policy.services)
        parts = self._services.parts.items()
        services = {key: part for key, part in parts if part.service in named or part.is_unreadable}
        return Shadows(policies, options, remember=self._remember, services=services)

    def _take(self, key: str, row: PolicyObject) -> None:
        self._policies[key] = load_policy(row)
        self._services.refer(key, self._policies[key].policy.services)
