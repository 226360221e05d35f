"""A container's web server, and a DNS server that gives its address for ``*.example.com``."""

import socket
import subprocess
import sys

from cilia.model.dns.message import Rcode, Record, RecordType, build, make_response, name_text, parse

if __name__ == "__main__":
    subprocess.Popen([sys.executable, "-m", "cilia.cli.localcluster.http_server", "feed", "80"])
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("0.0.0.0", 53))
    address = socket.inet_aton(socket.gethostbyname(socket.gethostname()))
    while True:
        wire, peer = server.recvfrom(4096)
        name, kind, _ = (query := parse(wire)).question
        exists = name_text(name).endswith(".example.com")
        answers = [Record(name, kind, 60, address)] if exists and kind == RecordType.A else []
        server.sendto(build(make_response(query, Rcode.NOERROR if exists else Rcode.NXDOMAIN, answers=answers)), peer)
