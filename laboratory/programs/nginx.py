"""nginx as a server for tests and benchmarks of HTTP rules."""

from collections.abc import Iterable
from pathlib import Path


def nginx_command(directory: Path, ports: Iterable[int], *, http2: bool = False) -> list[str]:
    """Return the command of a single process that answers each request with its resolved path."""
    sockets = " ".join(f"listen [::]:{port} ipv6only=off backlog=4096 {'http2' * http2};" for port in ports)
    config = directory / "nginx.conf"
    config.write_text(f"""
        daemon off; master_process off; pid {directory}/nginx.pid;
        events {{ worker_connections 1000; }}
        http {{
            access_log off; keepalive_requests 1000000000;
            server {{ {sockets} location / {{ return 200 $uri; }} location /last {{ keepalive_timeout 0; return 200; }} }}
        }}
    """)
    return ["nginx", "-e", "stderr", "-c", str(config)]
