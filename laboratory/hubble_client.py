"""A test client of Hubble's API that is independent of Cilia's definitions of that API.

It uses grpcio, and discovers the messages by gRPC reflection. Requests and responses are
dictionaries in proto3's JSON mapping, as in grpcurl.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, Final

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpclib.reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from cilia.contracts.principals import HUBBLE_HOST
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY

Json = dict[str, Any]
REFLECTION: Final = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
CALL_SECONDS: Final = 120.0


class HubbleClient:
    """A client on one channel. ``methods`` holds the discovered methods by short name."""

    def __init__(self, channel: Any) -> None:
        self.channel = channel
        self.pool: Any = descriptor_pool.DescriptorPool()
        self.methods: dict[str, Any] = {}
        self._files: set[str] = set()

    async def learn(self) -> None:
        """Fetch the list of gRPC services and their descriptors."""
        for service in (await self._reflect(list_services="")).list_services_response.service:
            await self._load(file_containing_symbol=service.name)
            self.methods |= self.pool.FindServiceByName(service.name).methods_by_name

    async def stream(self, name: str, **fields: Any) -> AsyncGenerator[Json, None]:
        """Yield the responses of a method. Closing the generator cancels the call.

        Args:
            fields: The request's fields. ``mask`` lists field mask paths, which the JSON mapping
                cannot express.
        """
        method, mask = self.methods[name], fields.pop("mask", None)
        request: Any = json_format.ParseDict(fields, message_factory.GetMessageClass(method.input_type)())
        if mask is not None:
            request.field_mask.paths.extend(mask)
        reply = message_factory.GetMessageClass(method.output_type)
        call = self.raw(name, request.SerializeToString())
        try:
            while (answer := await call.read()) is not grpc.aio.EOF:
                yield json_format.MessageToDict(reply.FromString(answer), preserving_proto_field_name=True)
        finally:
            call.cancel()

    def raw(self, name: str, request: bytes, seconds: float = CALL_SECONDS) -> Any:
        """Begin a call whose messages are bytes."""
        path = f"/{self.methods[name].containing_service.full_name}/{name}"
        return self.channel.unary_stream(path)(request, timeout=seconds)

    async def ask(self, name: str, **fields: Any) -> list[Json]:
        """Return all responses of a method."""
        return [answer async for answer in self.stream(name, **fields)]

    async def flows(self, **fields: Any) -> list[Json]:
        """Return the flows that GetFlows gives."""
        return [answer["flow"] for answer in await self.ask("GetFlows", **fields) if "flow" in answer]

    @asynccontextmanager
    async def following(self, **fields: Any) -> AsyncIterator[AsyncGenerator[Json, None]]:
        """Follow flows. The block starts once the stream is established, so no flow is missed."""
        async with aclosing(self.stream("GetFlows", follow=True, **fields)) as answers:
            await anext(answers)
            yield answers

    async def _load(self, **asked: Any) -> None:
        found = (await self._reflect(**asked)).file_descriptor_response.file_descriptor_proto[0]
        file = descriptor_pb2.FileDescriptorProto.FromString(found)
        for name in set(file.dependency) - self._files:
            await self._load(file_by_filename=name)
        self.pool.Add(file)
        self._files.add(file.name)

    async def _reflect(self, **asked: Any) -> Any:
        call = self.channel.unary_unary(REFLECTION)(
            ServerReflectionRequest(**asked).SerializeToString(), timeout=CALL_SECONDS
        )
        return ServerReflectionResponse.FromString(await call)


@asynccontextmanager
async def open_client(
    target: str, tls: Path | None = None, *, anonymous: bool = False, options: Mapping[str, int] | None = None
) -> AsyncIterator[HubbleClient]:
    """Connect to ``host:port`` or ``unix:path``.

    Args:
        tls: Directory of credentials.
        anonymous: Verify the server, but present no client certificate.
    """
    settings = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1), *(options or {}).items()]
    if tls is None:
        channel = grpc.aio.insecure_channel(target, settings)
    else:
        files = (CA_FILE,) if anonymous else (CA_FILE, KEY, CERTIFICATE)
        credentials = grpc.ssl_channel_credentials(*((tls / name).read_bytes() for name in files))
        channel = grpc.aio.secure_channel(
            target, credentials, [*settings, ("grpc.ssl_target_name_override", HUBBLE_HOST)]
        )
    async with channel:
        client = HubbleClient(channel)
        await client.learn()
        yield client
