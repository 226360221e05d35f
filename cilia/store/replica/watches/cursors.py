"""The position of a client in a list or a watch. The client keeps it, as opaque text. No I/O."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import blake2s
from typing import Any

import msgspec

from cilia.contracts.calls import Call
from cilia.contracts.messages import Natural, Problem, ProblemCode
from cilia.contracts.watches import Watch
from cilia.runtime.errors import Refused


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """A position in a *pass*, which visits keys in order and sends the latest row of each.

    The first pass visits all keys. Each later pass visits the keys that have changed since the
    previous pass began, so a change between two pages is never lost.
    """

    query: str
    """Hash of the call and its filters."""
    server: str = ""
    """ID of the process that sent the last reply."""
    start: str = ""
    """With ``seen``, a :class:`~cilia.contracts.recovery.Checkpoint`."""
    epoch: Natural = 0
    since: Natural = 0
    """Sequence at which the previous pass began; 0 in the first pass."""
    began: Natural = 0
    """Sequence at which this pass began; 0 before its first page."""
    seen: Natural = 0
    """Sequence of the last reply."""
    after: tuple[str, str] = ("", "")
    """The last shard and key that this pass has visited."""

    @property
    def oldest(self) -> int:
        """The sequence after which the client may lack changes."""
        return self.since or self.began

    def __str__(self) -> str:
        return urlsafe_b64encode(msgspec.msgpack.encode(self)).decode()


def read_cursor(call: Call[Watch, Any], request: Watch) -> Cursor:
    """Return a request's cursor, or the start of a list if it has none.

    Raises:
        Refused: The cursor is malformed, or belongs to another call or to other filters.
    """
    parts = (call.component, call.name, request.namespace, request.name, request.node, request.labels)
    query = blake2s(msgspec.json.encode(parts), digest_size=4).hexdigest()
    if not request.cursor:
        return Cursor(query)
    try:
        cursor = msgspec.msgpack.decode(urlsafe_b64decode(request.cursor), type=Cursor)
    except (ValueError, msgspec.DecodeError, RecursionError):
        cursor = Cursor("")
    if cursor.query != query:
        text = "the cursor is not from a reply to this call with these filters; leave it out to list again"
        raise Refused(Problem(ProblemCode.INVALID, text, "cursor", request.cursor))
    return cursor
