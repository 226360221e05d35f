"""API for reading and changing a running process's settings: ``settings-get``, ``settings-set``.

An agent serves these requests over NATS and on its Unix socket. For other components, each replica
responds separately on the NATS subject ``request.<service>.<call>``.
"""

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.messages import Empty, Message


class Setting(Message, frozen=True):
    """The current value of one setting in a process."""

    name: str
    """Name, such as ``log.level``."""
    value: str
    """Value in the syntax of a flag; ``(secret)`` for a value that is never shown."""
    source: str = ""
    """Where the value came from, such as ``environment CILIA_LOG_LEVEL``; empty for the default."""
    is_live: bool = False
    """The setting can be changed while the process runs."""
    is_own: bool = False
    """The setting may differ between processes of the same kind."""


class Settings(Message, frozen=True):
    """All settings of a process."""

    process: str
    """Name of the node or the replica."""
    settings: tuple[Setting, ...]


class ChangeSettings(Message, frozen=True):
    """Request to change settings atomically. The change lasts until the process exits."""

    changes: dict[str, str]


PROCESS_SETTINGS_GET = Call("*", "settings-get", Empty, Settings, OBSERVERS)
"""Get the settings of a process, without secrets."""
PROCESS_SETTINGS_SET = Call("*", "settings-set", ChangeSettings, Settings)
