"""Messages of Hubble's API (``proto/``), in a descriptor pool of their own, as etcd's are."""

from functools import cache
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

Proto = Any
"""Message of protobuf; its class is made at run time."""

POOL: Final[Any] = descriptor_pool.DescriptorPool()
_COMPILED: Final = Path(__file__).parent / "proto/descriptors.binpb"
for _file in descriptor_pb2.FileDescriptorSet.FromString(_COMPILED.read_bytes()).file:
    POOL.Add(_file)


@cache
def message_class(name: str) -> Any:
    """Return the class of a message, such as ``flow.Flow``."""
    return message_factory.GetMessageClass(POOL.FindMessageTypeByName(name))


def timestamp(unix_ns: int) -> dict[str, int]:
    """Return a time as the fields of a Timestamp."""
    return {"seconds": unix_ns // 10**9, "nanos": unix_ns % 10**9}
