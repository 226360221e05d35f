"""Label selectors as kubectl's ``-l`` takes them: ``app=web,tier!=db,env in (a,b),canary,!old``.

https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors
A key may name its source, as in ``reserved:world``; without one, any will do.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

_TERM: Final = re.compile(
    r"\s*+(?:!\s*+(?P<absent>[\w./:-]++)|(?P<key>[\w./:-]++)"
    r"(?:\s*+(?P<sign>==?|!=)\s*+(?P<value>[^\s,()=!]*+)|\s++(?P<word>in|notin)\s*+\((?P<values>[^()]*+)\))?)\s*+(?:,|\Z)"
)


class Term(NamedTuple):
    """Condition on one key."""

    key: str
    values: frozenset[str] | None
    """None: any value."""
    is_negated: bool

    def names(self, label: str) -> bool:
        """Tell whether a label, ``source:key=value``, has the key and one of the values."""
        head, _, value = label.partition("=")
        return self.key in (head, head.partition(":")[2]) and (self.values is None or value in self.values)


class LabelSelector(NamedTuple):
    """Terms that all must hold."""

    terms: tuple[Term, ...] = ()

    @classmethod
    def parse(cls, text: str) -> "LabelSelector":
        """Read a selector.

        Raises:
            ValueError: The text is none.
        """
        terms, at = list[Term](), 0
        while at < len(text) or not terms:
            found = _TERM.match(text, at)
            if found is None:
                raise ValueError(f"{text!r} is no selector, such as app=web,tier!=db or 'env in (a,b)'")
            listed = found["value"] if found["sign"] else found["values"]
            values = None if listed is None else frozenset(map(str.strip, listed.split(",")))
            is_negated = bool(found["absent"]) or found["sign"] == "!=" or found["word"] == "notin"
            terms.append(Term((found["absent"] or found["key"]).removeprefix("any:"), values, is_negated))
            at = found.end()
        return cls(tuple(terms))

    def selects(self, labels: Iterable[str]) -> bool:
        """Tell whether it selects who has some labels."""
        given = tuple(labels)
        return all(any(map(term.names, given)) is not term.is_negated for term in self.terms)
