"""nginx as a pair's web server, and as a reverse proxy in its client pod."""

import random
import signal
import tempfile
from pathlib import Path

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside
from laboratory.wait import block_until
from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.pairs import TLS_PORTS, Port
from tests.cluster.differential.programs import Program

DOWNLOAD = random.Random(0).randbytes(8_000_000)


class _Nginx(Program):
    def __init__(self, pair, http, main=""):
        directory = Path(tempfile.mkdtemp(prefix="nginx", dir=pair.directory))
        (directory / "nginx.conf").write_text(f"""
            daemon off; user root; pid nginx.pid; {main}
            events {{}}
            http {{
                access_log off; client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
                client_max_body_size 0; keepalive_timeout 1h; send_timeout 1h; sendfile on;
                proxy_http_version 1.1; proxy_next_upstream off; proxy_read_timeout 1h;
                {http}
            }}
        """)
        super().__init__("nginx", "-e", "stderr", "-p", directory, "-c", "nginx.conf")
        block_until(lambda: (directory / "nginx.pid").exists() or self.poll())  # written after listen(2)
        assert self.poll() is None


class WebServer(_Nginx):
    """Serves a file, and is the front end of the application, git and S3."""

    def __init__(self, pair, machine, name="web"):
        def listen(port, options=""):
            return f"listen {machine.ipv4}:{port} {options}; listen [{machine.ipv6}]:{port} {options};"

        shared = pair.directory.parent
        http = f"""
            server {{
                {listen(Port.NGINX)} {listen(Port.NGINX_HTTP2, "http2")} {listen(Port.NGINX_TLS, "ssl http2")}
                listen {machine.ipv4}:{Port.NGINX_IPV4_ONLY}; listen {machine.ipv4}:{Port.NGINX_TLS_IPV4_ONLY} ssl;
                ssl_certificate {pair.certificate}; ssl_certificate_key {shared}/tls.key;
                ssl_protocols TLSv1.2 TLSv1.3;
                proxy_set_header X-Connection {name}/$connection;
                location / {{ proxy_pass http://unix:{pair.directory}/application.sock; }}
                location /download {{ root {shared}; }}
                location /small {{ client_max_body_size 1k; lingering_time 1h; lingering_timeout 1h; }}
                location /repositories {{
                    fastcgi_pass unix:{pair.directory}/git.sock;
                    include /etc/nginx/fastcgi_params;
                    fastcgi_param SCRIPT_FILENAME /usr/lib/git-core/git-http-backend;
                    fastcgi_param GIT_HTTP_EXPORT_ALL "";
                    fastcgi_param GIT_PROJECT_ROOT {pair.directory};
                    fastcgi_param PATH_INFO $uri;
                }}
            }}
            server {{
                {listen(Port.S3)}
                proxy_set_header Host $http_host; proxy_buffering off; proxy_request_buffering off;
                location / {{ proxy_pass http://unix:{shared}/s3.sock; }}
            }}
        """
        with inside(netns_path(machine.network)):
            super().__init__(pair, http)

    def workers(self):
        return set(Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split())

    def reload(self):
        """Start a reload. Return a function that is true when the old workers have exited."""
        old = block_until(self.workers)
        self.send_signal(signal.SIGHUP)
        return lambda: old.isdisjoint(self.workers())

    def is_draining(self):
        return any("shutting down" in Path(f"/proc/{pid}/cmdline").read_text() for pid in self.workers())

    def stop_gracefully(self):
        self.send_signal(signal.SIGQUIT)


class ReverseProxy(_Nginx):
    """Forwards ports of 127.0.0.1 to (host, port). It resolves each name once, when it starts."""

    def __init__(self, pair, upstreams):
        servers = (
            f"""
            upstream to{local} {{ server {host}:{port} max_fails=0; keepalive 16; keepalive_timeout 1h; }}
            server {{
                listen 127.0.0.1:{local};
                proxy_set_header Connection ""; proxy_set_header Host {host};
                proxy_ssl_server_name on; proxy_ssl_name {host}; proxy_connect_timeout {TIMEOUT_SECONDS:.0f};
                location / {{ proxy_pass {"https" if port in TLS_PORTS else "http"}://to{local}; }}
            }}
            """
            for local, (host, port) in upstreams.items()
        )
        super().__init__(pair, "".join(servers), "master_process off;")
