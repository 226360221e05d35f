"""Requests and responses arrive as they were sent. The comments name reports of similar faults."""

import gzip
import json
import re

import pytest

from tests.cluster.differential.nginx import DOWNLOAD
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import curl, wait_until_readable

pytestmark = pytest.mark.cluster
TARGETS = {
    "repeated slashes": "/bucket/a//b",
    "leading slashes": "//a/",
    "RabbitMQ's default virtual host": "/api/queues/%2F/q",
    "a scoped npm package": "/@scope%2fname",
    "a URL in the path": "/resize/http://images.test/a.png",
    "dot segments": "/a/../b/./%2e%2e/c",
    "dot segments with parameters": "/a/..;x/%2e%2e;/b",
    "backslashes": "/a\\b%5Cc",
    "needless escapes": "/%61%7e%c3%A9",
    "unescaped punctuation": '/{a}|[b]^"c"',
    "an escaped NUL": "/a%00b",
    "a session parameter": "/cart;jsessionid=1",
    "an empty query": "/a?",
    "a bad escape in the query": "/?a=1%\\7Cf",  # linkerd/linkerd2#3015
    "a long query": "/?" + "id=12345&" * 2000,  # linkerd/linkerd2#4322
}
METHODS = ("GET", "DELETE", "PATCH", "OPTIONS", "PROPFIND", "PURGE", "LIST")
HEADERS = {
    "letter case": [["SOAPAction", "a"], ["x-lower", "b"], ["X-UPPER", "c"]],
    "underscores": [["api_key", "a"]],
    "an empty value": [["X-Empty", ""]],
    "Latin-1": [["X-Name", "Ren\xe9e"]],
    "repeated": [["X-Tag", "a"], ["X-Tag", "b"], ["Cookie", "a=1"], ["Cookie", "b=2"]],
    "a Kerberos ticket": [["Authorization", "Negotiate " + "A" * 48_000]],
    "many": [[f"X-Meta-{number}", "a"] for number in range(90)],
    "a reverse proxy's": [["X-Forwarded-For", "192.0.2.1"], ["X-Forwarded-Proto", "https"], ["X-Request-Id", "a"]],
    "a forward proxy's": [["Proxy-Authorization", "Basic YTpi"]],  # linkerd/linkerd2#5951
}
OK, BODY = b"HTTP/1.1 200 OK\r\n", b"Content-Length: 2\r\n\r\nok"
CHUNKED, CHUNKS = b"Transfer-Encoding: chunked\r\n", b"\r\n2\r\nok\r\n0\r\n"
RESPONSES = {  # the server's bytes, and what `curl --include` must show of them
    "ended by closing": (b"HTTP/1.0 200 OK\r\n\r\nok", rb" 200 OK.*\nok$"),
    "an own status": (b"HTTP/1.1 599 Try Later\r\n" + BODY, rb" 599 Try Later.*\nok$"),
    "the server's 503": (b"HTTP/1.1 503 Busy\r\nRetry-After: 1\r\n" + BODY, rb" 503 Busy.*Retry-After: 1.*\nok$"),
    "no reason phrase": (b"HTTP/1.1 200 \r\n" + BODY, rb" 200 .*\nok$"),
    "early hints": (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK + BODY, rb" 103 .*</a>.* 200 .*\nok$"),
    "304 with a length": (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n", rb" 304 .*Length: 9"),
    "204 with a length": (b"HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n", rb" 204 "),
    "Apache's upgrade offer": (  # istio/istio#17790
        OK + b"Upgrade: h2,h2c\r\nConnection: Upgrade\r\n" + CHUNKED + CHUNKS + b"\r\n",
        rb"\r\n\r\nok$",
    ),
    "trailers": (OK + CHUNKED + CHUNKS + b"Checksum: 1\r\n\r\n", rb"(?i)\nokChecksum: 1"),
    "cookies": (OK + b"Set-Cookie: a=1\r\nSet-Cookie: b=2\r\n" + BODY, rb"Set-Cookie: a=1\r\nSet-Cookie: b=2"),
    "the server's name": (OK + b"Server: shop\r\n" + BODY, rb"Server: shop\r"),
    "a large header": (OK + b"X-Large: " + b"a" * 50_000 + b"\r\n" + BODY, rb"X-Large: a{50000}\r"),
    "bare line feeds": (b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok", rb" 200 .*\nok$"),
    "gzip": (OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b"ok"), rb"Encoding: gzip.*\nok$"),
}


def send(pair, text):
    """Send raw requests, and return all that the server sends until it closes."""
    with pair.connect(Port.APPLICATION) as tcp, tcp.makefile("rb") as responses:
        tcp.sendall(text.encode("latin-1"))
        return responses.read()


def received(pair, *, method="DELETE", target="/", headers=()):
    """Return a request as the server got it. If it got none, each field is the status."""
    lines = [f"{method} {target} HTTP/1.1", "Host: web", "Connection: close", *map(": ".join, headers)]
    head, _, body = send(pair, "\r\n".join([*lines, "Content-Length: 5", "", "order"])).partition(b"\r\n\r\n")
    if not head.startswith(OK):
        return {"method": head[:12], "target": head[:12], "headers": []}
    request = json.loads(body)
    assert request["body"] == "order"
    return request


def test_envoy_forwards_request_path_unchanged(site):
    def workload(pair):
        return {name: received(pair, target=target)["target"] for name, target in TARGETS.items()}

    with site.through_envoy():
        site.compare(workload, TARGETS)


def test_envoy_forwards_any_http_method_with_its_body(site):
    with site.through_envoy():
        site.compare(lambda pair: tuple(received(pair, method=method)["method"] for method in METHODS), METHODS)


def test_envoy_forwards_request_headers_unchanged(site):
    def arrived(pair, headers):
        return [each for each in received(pair, headers=headers)["headers"] if each[0] in dict(headers)]

    with site.through_envoy():
        site.compare(lambda pair: {name: arrived(pair, headers) for name, headers in HEADERS.items()}, HEADERS)


def test_envoy_forwards_http_response_unchanged(site):
    def arrives(pair, response, pattern):
        (file := pair.directory / "response").write_bytes(response)
        try:
            shown = curl(
                pair, "-i", "--compressed", "--data-binary", f"@{file}", pair.url(Port.APPLICATION, "/verbatim")
            )
        except AssertionError as error:
            return str(error)
        return bool(re.search(pattern, shown, re.DOTALL)) or shown[:40]

    def workload(pair):
        return {name: arrives(pair, *case) for name, case in RESPONSES.items()}

    with site.through_envoy():
        site.compare(workload, dict.fromkeys(RESPONSES, True))


def test_pipelined_and_http_1_0_requests_work_through_envoy(site):
    pipeline = "GET /1 HTTP/1.1\r\nHost: web\r\n\r\nGET /2 HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n"

    def workload(pair):
        return re.findall(rb'"/(\d)"', send(pair, pipeline) + send(pair, "GET /3 HTTP/1.0\r\n\r\n"))

    with site.through_envoy():
        site.compare(workload, [b"1", b"2", b"3"])


def test_curl_uploads_and_downloads_with_each_protocol_through_envoy(site, tmp_path):
    (file := tmp_path / "upload").write_bytes(DOWNLOAD[:2_000_000])
    protocols = {
        "HTTP/1.0": (Port.NGINX, "--http1.0", "-4"),
        "HTTP/1.1": (Port.NGINX, "--http1.1", "-6"),
        "HTTP/2": (Port.NGINX_HTTP2, "--http2-prior-knowledge", "-4"),
        "TLS": (Port.NGINX_TLS, "--http2", "-6"),
    }

    def transfer(pair, port, *options):
        return (
            curl(pair, *options, "--expect100-timeout", 600, "-T", file, pair.url(port, "/echo")) == file.read_bytes(),
            curl(pair, *options, "--range", "7000000-", pair.url(port, "/download")) == DOWNLOAD[7_000_000:],
            b"content-length: 8000000" in curl(pair, *options, "--head", pair.url(port, "/download")).lower(),
        )

    def workload(pair):
        return {name: transfer(pair, *protocol) for name, protocol in protocols.items()}

    with site.through_envoy():
        site.compare(workload, dict.fromkeys(protocols, (True, True, True)))


def test_envoy_forwards_server_status_code_for_rejected_upload(site):
    """curl waits for 100 Continue. Python sends the whole body before it reads the response."""

    def body(connection):
        yield DOWNLOAD[:1000]
        assert wait_until_readable(connection.sock)  # as on a slow link, the response comes first
        yield DOWNLOAD[1000:]

    def workload(pair):
        options = "--expect100-timeout", 600, "-o", "/dev/null", "-w", "%{http_code} after %{size_upload} bytes"
        waiting = curl(pair, *options, "-T", site.directory / "download", pair.url(Port.NGINX, "/small"))
        with pair.http(Port.NGINX) as connection:
            return waiting, connection.status("/small", "PUT", {"Content-Length": len(DOWNLOAD)}, body(connection))

    with site.through_envoy():
        site.compare(workload, (b"413 after 0 bytes", 413))
