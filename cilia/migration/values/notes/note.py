"""The notation in which the other modules of this package list Cilium's values.

A list has names that are separated by white space:

- ``bpf:`` is the parent of the following names, up to the end of the string.
- ``name=a|b`` names the values with which Cilium behaves as Cilia does.
- ``name.*`` also covers the keys below it. It is for maps with free keys and for structures of
  Kubernetes, never for a group of Cilium's options: an option that is not listed must stay unknown.
"""

from typing import NamedTuple

from cilia.contracts.migration import Support


class Note(NamedTuple):
    """The consequence of a value."""

    support: Support
    detail: str
    unless: tuple[str, ...] = ()
    """Values with which Cilium behaves as Cilia does, in lower case."""


def read_notes(support: Support, *groups: tuple[str, ...]) -> dict[str, Note]:
    """Return the notes by key. Each group has an explanation, and then lists of names."""
    notes = {}
    for detail, *lists in groups:
        for names in lists:
            parent = ""
            for word in names.split():
                if word.endswith(":"):
                    parent = f"{word[:-1]}."
                else:
                    name, _, unless = word.partition("=")
                    notes[parent + name] = Note(support, detail, tuple(filter(None, unless.split("|"))))
    return notes
