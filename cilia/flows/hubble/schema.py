"""Creates the protobuf classes of Hubble's API from the compiled definitions in ``proto/``.

They have a private descriptor pool, so that their names cannot conflict with other libraries.
"""

from functools import cache
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

Proto = Any
"""A protobuf message. It has no static type, because its class is created at run time."""

POOL: Final[Any] = descriptor_pool.DescriptorPool()
_DESCRIPTOR_FILE: Final = Path(__file__).parent / "proto/descriptors.binpb"
for _file in descriptor_pb2.FileDescriptorSet.FromString(_DESCRIPTOR_FILE.read_bytes()).file:
    POOL.Add(_file)


@cache
def message_class(name: str) -> Any:
    """Return the class of a message, such as ``flow.Flow``."""
    return message_factory.GetMessageClass(POOL.FindMessageTypeByName(name))


def timestamp(unix_ns: int) -> dict[str, int]:
    """Return a time as the fields of a Timestamp."""
    return {"seconds": unix_ns // 10**9, "nanos": unix_ns % 10**9}
