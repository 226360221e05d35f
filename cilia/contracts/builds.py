"""The version and commit that processes report for ``cilia version``."""

from collections import defaultdict
from collections.abc import Mapping
from typing import Annotated, Final

from msgspec import Meta

from cilia.contracts.messages import Count, Message

MAX_NAMES: Final = 8
"""Maximum number of processes that a group lists by name."""


class Build(Message, frozen=True, order=True):
    """The code that a process runs. A field is empty if the process does not report it."""

    version: Annotated[str, Meta(max_length=64)] = ""
    commit: Annotated[str, Meta(max_length=64)] = ""
    edition: Count = 0
    """The highest edition among the kinds that it knows (:mod:`.kinds`)."""


class BuildGroup(Message, frozen=True):
    """The agents, or the replicas of one component, that run the same build."""

    build: Build
    count: Count
    names: tuple[str, ...]
    """The first few nodes or replicas, in alphabetical order."""


def group_by_build(builds: Mapping[str, Build]) -> tuple[BuildGroup, ...]:
    """Group processes, given by name, by their build."""
    groups = defaultdict[Build, list[str]](list)
    for name in sorted(builds):
        groups[builds[name]].append(name)
    return tuple(BuildGroup(build, len(names), tuple(names[:MAX_NAMES])) for build, names in sorted(groups.items()))
