"""Results of ``cilia node check``, which tests whether a host can run Cilia."""

from enum import StrEnum
from typing import Self

from cilia.contracts.messages import Message


class HostVerdict(StrEnum):
    """Outcome of one check of a host."""

    OK = "ok"
    SKIPPED = "skipped"
    """The check could not run, because an option or a tool is missing."""
    WARNING = "warning"
    """Cilia starts, but some traffic may fail."""
    PROBLEM = "problem"
    """Cilia does not work until this is changed."""


class HostFinding(Message, frozen=True):
    """What one check found, and what to change."""

    check: str
    verdict: HostVerdict
    found: str
    advice: str = ""

    @classmethod
    def ok(cls, check: str, found: str) -> Self:
        """Return a finding that needs no action."""
        return cls(check, HostVerdict.OK, found)

    @classmethod
    def skipped(cls, check: str, found: str, advice: str) -> Self:
        """Return the finding of a check that could not run."""
        return cls(check, HostVerdict.SKIPPED, found, advice)

    @classmethod
    def warning(cls, check: str, found: str, advice: str) -> Self:
        """Return a finding that may break some traffic."""
        return cls(check, HostVerdict.WARNING, found, advice)

    @classmethod
    def problem(cls, check: str, found: str, advice: str) -> Self:
        """Return a finding that keeps Cilia from working."""
        return cls(check, HostVerdict.PROBLEM, found, advice)
