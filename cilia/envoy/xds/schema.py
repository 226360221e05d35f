"""Messages of Envoy's API (Apache-2.0), from the descriptors that tools/envoy_api.py extracts."""

from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

POOL: Final[Any] = descriptor_pool.DescriptorPool()
for _file in descriptor_pb2.FileDescriptorSet.FromString(Path(__file__).with_name("envoy.binpb").read_bytes()).file:
    POOL.Add(_file)


def message_class(name: str) -> Any:
    """Return the class of a message, given its full name."""
    return message_factory.GetMessageClass(POOL.FindMessageTypeByName(name))


DeltaDiscoveryRequest: Final = message_class("envoy.service.discovery.v3.DeltaDiscoveryRequest")
DeltaDiscoveryResponse: Final = message_class("envoy.service.discovery.v3.DeltaDiscoveryResponse")
