"""Parses the policy text in a request. Errors name the offending field."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.policies import ApplyPolicies, ChangeOfPolicies
from cilia.contracts.tables import PolicyObject
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.hosts import node_selector_paths
from cilia.model.policy.language.parse import find_oversized, parse_policies, put_in_shadow
from cilia.model.policy.language.warnings import policy_warnings
from cilia.model.policy.stored.policies import prefixes_of
from cilia.runtime.diagnostics.telemetry import traceparent
from cilia.runtime.errors import Refused
from cilia.store.replica.history import check_text
from services.policy.changes.plan import ChangeCause
from services.policy.hosts.progress import FIREWALL_OFF
from services.policy.resolution.parse_cache import ParseCache


def read_cause(request: ChangeOfPolicies, call: str, author: str) -> ChangeCause:
    """Return a request's author, cause and message for the history.

    Raises:
        Refused: One of these texts is invalid. The error names the field.
    """
    for name, text in (("author", author), ("cause", request.cause), ("message", request.message)):
        check_text(name, text)
    return ChangeCause(
        request.cause or call,
        author,
        message=request.message,
        fence=request.fence,
        needs_confirmation=request.needs_confirmation,
    )


@dataclass(frozen=True, slots=True)
class ParsedPolicies:
    """The policies of a request as rows to store, and the warnings about each policy by its key."""

    rows: list[PolicyObject]
    warnings: dict[str, tuple[str, ...]]
    policies: Sequence[Policy] = ()
    unenforced: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The fields that have no effect because of this cluster's settings, by policy key."""


@dataclass(frozen=True, slots=True)
class PolicyReader:
    """Parses policies and caches them, so that they are not parsed again when etcd delivers
    them.
    """

    cache: ParseCache
    has_host_firewall: bool = False

    def read(self, request: ApplyPolicies, edited: Sequence[PolicyObject] = ()) -> ParsedPolicies:
        """Parse all policies of a request.

        Args:
            edited: The stored policies that the request is based on.

        Raises:
            Refused: A policy is invalid. The error names the document, field and value.
        """
        check_text("source", request.source)
        check_text("author", request.author)
        try:
            parsed = parse_policies(
                request.text,
                source=request.source,
                namespace=request.namespace,
                allow_unenforced=request.allow_unenforced,
                oversized=find_oversized(edited),
            )
        except BadPolicy as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), error.path, error.value)) from error
        if not parsed:
            raise Refused(Problem(ProblemCode.INVALID, f"{request.source or 'the input'} contains no policy", "text"))
        unenforced = {each.key: self._check_node_selectors(each.policy, request) for each in parsed}
        now, cause = time.time_ns(), traceparent()
        rows = []
        if request.shadow:
            parsed = [put_in_shadow(each, True) for each in parsed]
        for each in parsed:
            row = PolicyObject(
                each.kind,
                each.namespace,
                each.name,
                each.document,
                request.author,
                now,
                cause,
                prefixes=prefixes_of(each.policy),
            )
            self.cache.put(row, each)
            rows.append(row)
        warnings = {each.key: each.warnings + policy_warnings(each.kind, each.document) for each in parsed}
        for each in parsed:
            if unenforced[each.key]:
                warnings[each.key] += (FIREWALL_OFF,)
        return ParsedPolicies(rows, warnings, [each.policy for each in parsed], unenforced)

    def _check_node_selectors(self, policy: Policy, request: ApplyPolicies) -> tuple[str, ...]:
        """Return the selectors that have no effect. Raise Refused unless the request allows it."""
        paths = () if self.has_host_firewall else node_selector_paths(policy)
        if paths and not request.allow_unenforced:
            text = (
                f"{policy.key}: {paths[0]}: not enforced yet, because the host firewall is off (hostFirewall.enabled); "
                "--allow-unenforced stores it, and then its spec selects nothing"
            )
            raise Refused(Problem(ProblemCode.INVALID, text, paths[0]))
        return paths
