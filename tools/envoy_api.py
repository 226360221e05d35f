"""Extract the descriptors of the parts of Envoy's API that cilia-proxy and gateways use.

tools/build.py runs this. The descriptors come from the PyPI package xds-protos. That package must
not be installed at run time, because it overwrites opentelemetry-proto with older files, and so
breaks the OTLP export.
"""

from importlib import import_module
from pathlib import Path
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

TARGET: Final = Path(__file__).parents[1] / "cilia/envoy/xds/envoy.binpb"
_MODULES: Final = (
    "config.cluster.v3.cluster",
    "config.listener.v3.listener",
    "config.route.v3.route",
    "extensions.access_loggers.file.v3.file",
    "extensions.access_loggers.filters.cel.v3.cel",
    "extensions.common.matching.v3.extension_matcher",
    "extensions.filters.common.matcher.action.v3.skip_action",
    "extensions.filters.http.composite.v3.composite",
    "extensions.filters.http.cors.v3.cors",
    "extensions.filters.http.fault.v3.fault",
    "extensions.filters.http.grpc_web.v3.grpc_web",
    "extensions.filters.http.header_mutation.v3.header_mutation",
    "extensions.filters.http.header_to_metadata.v3.header_to_metadata",
    "extensions.filters.http.lua.v3.lua",
    "extensions.filters.http.router.v3.router",
    "extensions.filters.listener.original_dst.v3.original_dst",
    "extensions.filters.listener.original_src.v3.original_src",
    "extensions.filters.listener.proxy_protocol.v3.proxy_protocol",
    "extensions.filters.listener.tls_inspector.v3.tls_inspector",
    "extensions.filters.network.http_connection_manager.v3.http_connection_manager",
    "extensions.filters.network.set_filter_state.v3.set_filter_state",
    "extensions.filters.network.tcp_proxy.v3.tcp_proxy",
    "extensions.filters.udp.udp_proxy.v3.route",
    "extensions.filters.udp.udp_proxy.v3.udp_proxy",
    "extensions.http.early_header_mutation.header_mutation.v3.header_mutation",
    "extensions.http.header_formatters.preserve_case.v3.preserve_case",
    "extensions.matching.common_inputs.network.v3.network_inputs",
    "extensions.retry.host.previous_hosts.v3.previous_hosts",
    "extensions.transport_sockets.tls.v3.tls",
    "extensions.upstreams.http.v3.http_protocol_options",
    "service.discovery.v3.discovery",
    "type.matcher.v3.http_inputs",
)


def main() -> None:
    """Write the files, each after those that it imports."""
    files: dict[str, FileDescriptorProto] = {}

    def add(file: Any) -> None:
        if file.name not in files:
            for each in file.dependencies:
                add(each)
            files[file.name] = FileDescriptorProto.FromString(file.serialized_pb)

    for name in _MODULES:
        add(import_module(f"envoy.{name}_pb2").DESCRIPTOR)
    TARGET.write_bytes(FileDescriptorSet(file=files.values()).SerializeToString(deterministic=True))


if __name__ == "__main__":
    main()
