"""Selects the pod labels that determine a security identity.

Ignoring labels such as ``pod-template-hash`` lets more pods share an identity. The rule syntax is
Cilium's (pkg/labelsfilter), and so are the default rules, except those for ``cilia.io/pool``. A key
that a stored selector uses counts whatever the rules say (:mod:`cilia.contracts.pod_criteria`).

A rule is ``[source:][!]regex`` or ``[!][source:]regex``, and matches from the start of a label's
key. A rule with ``!`` excludes the label, and any other rule includes it. If both kinds match, the
label is kept only if the longest including match is longer than the shortest excluding match.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from cilia.contracts.gateway_labels import INGRESS
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, NAMESPACE_LABELS, Label, Labels
from cilia.contracts.networks import DOCKER_PREFIX
from cilia.contracts.pod_criteria import PodCriterion, PodCriterionKind, ScopedKey
from cilia.contracts.tables import PolicyObject
from cilia.manifests.documents import Value
from cilia.model.policy.engine.pod_criteria import pod_criteria_of
from cilia.model.policy.stored.recovery import decode_document, load_policy
from cilia.runtime.errors import BadConfig
from cilia.runtime.text.lists import split_at_commas

DEFAULT_RULES: Final = (
    r"reserved:.*",
    r"io\.kubernetes\.pod\.namespace",
    r"io\.cilium\.k8s\.namespace\.labels",
    r"app\.kubernetes\.io",
    r"io\.cilium\.k8s\.policy\.cluster",
    r"io\.cilium\.k8s\.policy\.serviceaccount",
    r"!io\.kubernetes",
    r"!kubernetes\.io",
    r"!statefulset\.kubernetes\.io/pod-name",
    r"!apps\.kubernetes\.io/pod-index",
    r"!batch\.kubernetes\.io/job-completion-index",
    r"!batch\.kubernetes\.io/controller-uid",
    r"!.*beta\.kubernetes\.io",
    r"!k8s\.io",
    r"!pod-template-generation",
    r"!pod-template-hash",
    r"!controller-revision-hash",
    r"!controller-uid",
    r"!annotation.*",
    r"!etcd_node",
    r"!cilia\.io/pool",
    r"!io\.cilium\.k8s\.namespace\.labels\.cilia\.io/pool",
)
_RULE_RE: Final = re.compile(r"(?P<out>!)?(?:(?P<source>[a-z0-9-]+):(?P<inner>!)?)?(?P<regex>.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class LabelRule:
    """One rule that includes or excludes labels. An empty source matches all sources."""

    source: str
    key: re.Pattern[str]
    leaves_out: bool

    def match_length(self, label: Label) -> int:
        """Return the length of the match in the label's key; 0 if the rule does not match."""
        if self.source and self.source != label.source:
            return 0
        found = self.key.match(label.key)
        return found.end() if found else 0


@dataclass(frozen=True, eq=False, slots=True)
class LabelFilter:
    """A list of rules. With ``is_closed``, a label is excluded unless a rule includes it.

    Attributes:
        counted: The keys that are included whatever the rules say.
    """

    rules: tuple[LabelRule, ...]
    is_closed: bool
    counted: frozenset[ScopedKey] = frozenset()

    def counting(self, keys: Iterable[ScopedKey]) -> "LabelFilter":
        """Return a filter that also includes the keys that selectors use."""
        return replace(self, counted=frozenset(keys))

    def identity_labels(self, labels: Labels) -> Labels:
        """Return the labels that are relevant for an identity."""
        scopes = ("", namespace_of(labels)) if self.counted else ()
        is_replica = INGRESS in labels  # its own labels decide which keys and policies it gets
        return frozenset(
            each
            for each in labels
            if (is_replica and not each.key.startswith(NAMESPACE_LABELS))
            or self._is_relevant(each)
            or any((scope, each.key) in self.counted for scope in scopes)
        )

    def may_omit(self, key: str) -> bool:
        """Return True if these rules, or a remote cluster's default rules, exclude a key."""
        return _may_omit(self, key)

    def select_criteria(self, criteria: Iterable[PodCriterion]) -> set[PodCriterion]:
        """Return the networks, and the label keys that count only while a selector uses them."""
        return {each for each in criteria if each.kind is PodCriterionKind.NETWORK or self.may_omit(each.value)}

    def criteria_of(self, row: PolicyObject) -> set[PodCriterion]:
        """Return :meth:`select_criteria` of a stored policy, which is parsed only if necessary."""
        words = set(_possible_keys(decode_document(row.document)))
        keys = (prefix + each.rpartition(":")[2] for each in words for prefix in ("", NAMESPACE_LABELS))
        if words.isdisjoint(("ipBlock", "networks", "domainNames")) and not any(map(self.may_omit, keys)):
            return set()
        return self.select_criteria(pod_criteria_of(load_policy(row).policy))

    def _is_relevant(self, label: Label) -> bool:
        if label.key.startswith(DOCKER_PREFIX):  # without them, Docker's networks would be open
            return True
        lengths = [(rule.match_length(label), rule.leaves_out) for rule in self.rules]
        taken = max((length for length, leaves_out in lengths if not leaves_out), default=0)
        left = min((length for length, leaves_out in lengths if leaves_out and length), default=0)
        return (not self.is_closed and not left) or taken > left


@lru_cache(maxsize=1 << 14)
def _may_omit(rules: LabelFilter, key: str) -> bool:
    labels = frozenset(Label(source, key, "") for source in (DEFAULT_SOURCE, "container"))
    return any(each.identity_labels(labels) != labels for each in (rules, DEFAULT_FILTER))


def _possible_keys(value: Value) -> Iterator[str]:
    """Yield the strings of a document that stand where a selector has its keys."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            yield from item
            if isinstance(key := item.get("key"), str):
                yield key
            pending += item.values()
        elif isinstance(item, list):
            pending += item


def namespace_of(labels: Labels) -> str:
    """Return the namespace that a pod's labels name; empty if there is none."""
    return next((value for source, key, value in labels if key == NAMESPACE and source == DEFAULT_SOURCE), "")


def read_label_filter(texts: Sequence[str], *, field: str = "labels") -> LabelFilter:
    """Parse the user's rules, and add them to the defaults.

    If any of the user's rules has no ``!``, only labels that a rule includes are relevant.

    Raises:
        BadConfig: A rule is empty, or is not a valid regular expression.
    """
    # No key has a comma. As one rule, "app,tier" would match nothing, and so exclude every label.
    own = _parse_rules((rule for text in texts for rule in split_at_commas(text) or [""]), field)
    return LabelFilter((*_parse_rules(DEFAULT_RULES, field), *own), any(not rule.leaves_out for rule in own))


def _parse_rules(texts: Iterable[str], field: str) -> tuple[LabelRule, ...]:
    rules = []
    for text in texts:
        match = _RULE_RE.fullmatch(text)
        source, expression = (match["source"] or "", match["regex"]) if match else ("", "")
        leaves_out = match is not None and "!" in (match["out"], match["inner"])
        if not expression:
            raise BadConfig(field, text, source="configuration", reason="a rule must have the form [source:][!]regex")
        try:
            rules.append(LabelRule(source, re.compile(expression), leaves_out))
        except re.error as error:
            reason = f"is not a valid regular expression: {error}"
            raise BadConfig(field, text, source="configuration", reason=reason) from error
    return tuple(rules)


@lru_cache(maxsize=4)
def shared_label_filter(texts: tuple[str, ...]) -> LabelFilter:
    """Return one filter for equal rules, so that its users share the results that it caches."""
    return read_label_filter(texts)


DEFAULT_FILTER: Final = shared_label_filter(())
