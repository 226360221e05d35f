"""Label selectors in ``kubectl -l`` syntax: ``app=web,tier!=db,env in (a,b),canary,!old``.

A key may include a source, as in ``reserved:world``. A key without a source matches any source. See
https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

_TERM_RE: Final = re.compile(
    r"\s*+(?:!\s*+(?P<absent>[\w./:-]++)|(?P<key>[\w./:-]++)"
    r"(?:\s*+(?P<sign>==?|!=)\s*+(?P<value>[^\s,()=!]*+)|\s++(?P<word>in|notin)\s*+\((?P<values>[^()]*+)\))?)\s*+(?:,|\Z)"
)


class Term(NamedTuple):
    """Condition on one key."""

    key: str
    values: frozenset[str] | None
    """Accepted values; None means any value."""
    is_negated: bool

    def names(self, label: str) -> bool:
        """Return True if a ``source:key=value`` label has this key and one of the values."""
        head, _, value = label.partition("=")
        return self.key in (head, head.partition(":")[2]) and (self.values is None or value in self.values)


class LabelSelector(NamedTuple):
    """A list of terms that must all match."""

    terms: tuple[Term, ...] = ()

    @classmethod
    def parse(cls, text: str) -> "LabelSelector":
        """Parse a selector.

        Raises:
            ValueError: The text is not a valid selector.
        """
        terms, at = list[Term](), 0
        while at < len(text) or not terms:
            found = _TERM_RE.match(text, at)
            if found is None:
                raise ValueError(f"{text!r} is not a valid selector; examples: app=web,tier!=db or 'env in (a,b)'")
            listed = found["value"] if found["sign"] else found["values"]
            values = None if listed is None else frozenset(map(str.strip, listed.split(",")))
            is_negated = bool(found["absent"]) or found["sign"] == "!=" or found["word"] == "notin"
            terms.append(Term((found["absent"] or found["key"]).removeprefix("any:"), values, is_negated))
            at = found.end()
        return cls(tuple(terms))

    def selects(self, labels: Iterable[str]) -> bool:
        """Return True if the selector matches the given labels."""
        given = tuple(labels)
        return all(any(map(term.names, given)) is not term.is_negated for term in self.terms)
