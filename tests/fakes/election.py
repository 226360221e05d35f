"""A fake leader-election candidate, whose leadership the test controls."""

from dataclasses import dataclass, field

from cilia.runtime.concurrency.notify import Broadcast


@dataclass
class Candidate:
    """Notifies ``changed`` at each assignment."""

    changed: Broadcast = field(default_factory=Broadcast)
    leading: bool = False
    term: int = 0

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        self.changed.notify()
