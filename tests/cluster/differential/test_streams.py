"""gRPC, WebSockets and HTTP streams."""

from http.client import HTTPResponse

import pytest

from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.nginx import DOWNLOAD
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import wait_until_closed
from tests.cluster.differential.streams import exchange, grpc_client, grpc_server, websocket

pytestmark = pytest.mark.cluster


def test_envoy_preserves_grpc_messages_metadata_errors_and_deadlines(site):
    expected = {
        "echo 0": "0 00ff",
        "echo 3000000": "3000000 00ff",
        "call Fail": "NOT_FOUND no café",
        "call Missing": "UNIMPLEMENTED Method not found!",
        "call Deadline": "1 h",
        "say one": "one",
        "say two": "two",
        "finish": "bye OK",
    }

    def workload(pair):
        with grpc_server(pair), grpc_client(pair) as client:
            return {command: client.ask(command) for command in expected}

    with site.through_envoy():
        site.compare(workload, expected)


def test_grpc_stream_through_envoy_finishes_during_graceful_server_stop(site):
    def workload(pair):
        with grpc_server(pair) as old, grpc_client(pair) as client:
            answers = [client.ask("say before")]
            stopped = old.stop(grace=300)
            answers += [client.ask("say during"), client.ask("finish"), stopped.wait(TIMEOUT_SECONDS)]
            wait_until_closed(client, [Port.GRPC])
            with grpc_server(pair):
                return [*answers, client.ask("echo 1")]

    with site.through_envoy():
        site.compare(workload, ["before", "during", "bye OK", True, "1 00ff"])


def test_envoy_preserves_websocket_messages_pings_compression_and_close_code(site):
    def workload(pair):
        with websocket(pair) as connection:
            found = [exchange(connection, ["frag", "ments"]), connection.ping().wait(TIMEOUT_SECONDS)]
            found.append(exchange(connection, DOWNLOAD[:500_000]) == DOWNLOAD[:500_000])
            connection.close(1001, "leaving")
            extensions = [each.name for each in connection.protocol.extensions]
            return [*found, *extensions, connection.close_code, connection.close_reason]

    with site.through_envoy():
        site.compare(workload, ["fragments", True, True, "permessage-deflate", 1001, "leaving"])


def test_envoy_streams_http_response_before_request_is_complete(site):
    def workload(pair):
        with pair.connect(Port.APPLICATION) as tcp, HTTPResponse(tcp) as response:
            tcp.sendall(b"POST /duplex HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n\r\n")
            response.begin()
            echoes = []
            for word in (b"one", b"two", b""):
                tcp.sendall(b"%x\r\n%s\r\n" % (len(word), word))
                echoes.append(response.read(3))
            return echoes

    with site.through_envoy():
        site.compare(workload, [b"one", b"two", b""])
