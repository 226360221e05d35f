"""Script that attempts TLS connections: ``stranger.py DIRECTORY HOST:PORT...``.

It tries each server without a certificate and with the one in DIRECTORY, and prints ``answered`` or
``refused`` for each attempt. It fails if a server is unreachable.
"""

import socket
import ssl
import sys

servers = [(address.partition(":")[0], int(address.partition(":")[2])) for address in sys.argv[2:]]
for server in servers:
    for directory in ("", sys.argv[1]):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if directory:
            context.load_cert_chain(f"{directory}/tls.crt", f"{directory}/tls.key")
        with socket.create_connection(server, timeout=10) as plain:
            try:
                with context.wrap_socket(plain) as connection:
                    connection.sendall(b"GET /version HTTP/1.0\r\n\r\n")  # etcd answers; NATS speaks first
                    print("answered" if connection.recv(100) else "refused")
            except (ssl.SSLError, ConnectionResetError):
                print("refused")
