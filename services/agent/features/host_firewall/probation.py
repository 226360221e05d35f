"""Decides when a host version is tried, confirmed, rolled back and tried again. No I/O.

Times are seconds of CLOCK_MONOTONIC. The BPF programs end a trial at its deadline by themselves, so
a rollback here only records what they have done.
"""

from typing import Final, NamedTuple, Self

from msgspec import Struct
from msgspec.structs import replace

from cilia.contracts.host_policy import NO_VERSION, HostAssignment, HostState
from cilia.contracts.ids import Identity

MAX_DOUBLINGS: Final = 4
"""The first retry waits as long as a probation lasts. That pause doubles this many times."""


class Objection(Struct, frozen=True):
    """A reason not to confirm a version."""

    reason: str
    is_final: bool = False
    """Only a user can start another attempt."""
    is_lasting: bool = False
    """It holds even after its cause is gone, until a user confirms the version."""


class CutSession(NamedTuple):
    """An open SSH session that a version denies."""

    client: str
    has_logged_in: bool = False
    """The session still counts after sshd has closed it, as with a short ClientAliveInterval."""


UNCHECKED: Final = Objection("the agent has not checked its connections")
UNCONFIRMED: Final = Objection("no user has run 'cilia policy confirm'", is_final=True)


class Trial(Struct, frozen=True):
    """One probation of a version."""

    version: Identity
    attempt: int
    seconds: float
    deadline: float
    objection: Objection
    servers: tuple[str, ...] = ()
    """Names of the servers that must accept a new connection."""
    retries: int = 0

    @property
    def retry_at(self) -> float:
        """The time at which the version is tried again, if this trial fails."""
        return self.deadline + self.seconds * (1 << min(self.retries, MAX_DOUBLINGS))

    def is_for(self, assignment: HostAssignment | None) -> bool:
        """Return True if this trial belongs to an assignment."""
        return assignment is not None and (self.version, self.attempt) == (assignment.wanted, assignment.attempt)


def find_objection(assignment: HostAssignment, cut_session: CutSession | None) -> Objection | None:
    """Return the objection that only a user can lift."""
    if assignment.author_confirmed:
        return None
    if cut_session:
        reason = f"the policy cuts the SSH session from {cut_session.client}"
        return Objection(reason, is_final=True, is_lasting=cut_session.has_logged_in)
    return UNCONFIRMED if assignment.needs_author else None


class Probation(Struct, frozen=True):
    """The versions of a node. Each event returns the next state."""

    confirmed: Identity = NO_VERSION
    trial: Trial | None = None
    failed: Trial | None = None
    """The latest trial, if it was rolled back."""
    is_lost: bool = False
    """The confirmed version and its snapshot are gone, so the node is open outside of trials."""

    def follow(self, assignment: HostAssignment | None, now: float) -> Self:
        """Apply the passing of time, and an assignment that needs no probation."""
        if assignment and assignment.wanted in (NO_VERSION, self.confirmed):
            return type(self)(assignment.wanted)
        if self.trial and now >= self.trial.deadline:
            return replace(self, trial=None, failed=self.trial)
        return self

    def is_due(self, assignment: HostAssignment, now: float) -> bool:
        """Return True if a trial of the assignment should begin."""
        if assignment.wanted in (NO_VERSION, self.confirmed) or (self.trial and self.trial.is_for(assignment)):
            return False
        if not (self.failed and self.failed.is_for(assignment)):
            return True
        return (assignment.author_confirmed or not self.failed.objection.is_final) and now >= self.failed.retry_at

    def begin(
        self, assignment: HostAssignment, now: float, *, cut_session: CutSession | None, servers: tuple[str, ...]
    ) -> Self:
        """Begin a trial, in place of any other."""
        retries = self.failed.retries + 1 if self.failed and self.failed.is_for(assignment) else 0
        if self.trial:  # it may be the reason why some servers did not respond
            servers = tuple(sorted({*servers, *self.trial.servers}))
        seconds, objection = assignment.probation_seconds, find_objection(assignment, cut_session) or UNCHECKED
        trial = Trial(assignment.wanted, assignment.attempt, seconds, now + seconds, objection, servers, retries)
        return replace(self, trial=trial, failed=None)

    def judge(self, assignment: HostAssignment | None, now: float, objection: Objection | None) -> Self:
        """Apply the result of the checks. After the deadline, they have tested the old version."""
        if not (self.trial and self.trial.is_for(assignment) and now < self.trial.deadline):
            return self.follow(assignment, now)
        if self.trial.objection.is_lasting and not (assignment and assignment.author_confirmed):
            return self
        if objection:
            return replace(self, trial=replace(self.trial, objection=objection))
        return type(self)(self.trial.version)

    def resume(self, in_kernel: tuple[Identity, Identity] | None, now: float) -> Self:
        """Return the state with which an agent starts, if this one was saved.

        Args:
            in_kernel: The confirmed and the trial version that the programs have; None after a
                boot, when the saved times mean nothing.
        """
        confirmed, on_trial = in_kernel or (self.confirmed, NO_VERSION)
        is_lost = self.is_lost and not confirmed
        if self.trial and self.trial.version == on_trial:
            return type(self)(confirmed, self.trial, None, is_lost)
        failed = self.trial or self.failed
        return type(self)(confirmed, None, failed and replace(failed, deadline=min(failed.deadline, now)), is_lost)

    def describe(self, assignment: HostAssignment | None) -> tuple[HostState, str]:
        """Return the node's progress with an assignment, and the reason."""
        if self.trial and (assignment is None or self.trial.is_for(assignment)):
            return HostState.PROBATION, self.trial.objection.reason
        if self.failed and (assignment is None or self.failed.is_for(assignment)):
            objection = self.failed.objection
            return HostState.ROLLED_BACK, objection.reason + ("" if objection.is_final else "; will retry")
        if assignment and assignment.wanted != self.confirmed:
            return HostState.PENDING, ""
        return HostState.CONFIRMED if self.confirmed else HostState.OPEN, ""
