"""Packs the images that replace the public ones of Cilium's test, from Debian's programs."""

import shutil
import tempfile
from pathlib import Path
from typing import Final

from laboratory.dns.servers import find_coredns
from laboratory.kubernetes.binaries import CACHE
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.runtimes.image import pack_image
from tests.kubernetes.upstream.debian import Archive, run_step

PACKAGES: Final = (
    *("busybox-static", "coreutils", "dash", "nginx-light"),
    *("bind9-dnsutils", "curl", "iproute2", "iputils-ping", "netcat-openbsd", "tcpdump"),
)
ROOT: Final = CACHE / "connectivity"
TOOLS: Final = "localhost/connectivity-tools:1"
"""For the clients and the stand-in agent, which name their command, and for the echo servers."""
COREDNS: Final = "localhost/connectivity-coredns:1"
ECHO: Final = """
daemon off; master_process off; user root; pid /tmp/nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    server {
        listen [::]:PORT ipv6only=off;
        location / { return 200 "{}"; }
        location = /auth-header-required {
            if ($http_authorization != "Bearer 123456") { return 401; }
            return 200 "{}";
        }
    }
}
"""
ECHO_SERVER: Final = """#!/bin/sh
sed "s/PORT/${PORT:-8080}/" /etc/echo.conf >/tmp/echo.conf
exec nginx -e stderr -c /tmp/echo.conf
"""
FILES: Final = {
    "etc/echo.conf": ECHO,
    "etc/passwd": "root:x:0:0::/:/bin/sh\ntcpdump:x:100:100::/:/bin/sh\n",
    "etc/group": "root:x:0:\ntcpdump:x:100:\n",
    "etc/ssl/certs/ca-certificates.crt": "",
    "usr/bin/echo-server": ECHO_SERVER,
    "usr/bin/pause": "#!/bin/sh\ntrap exit TERM\nsleep infinity & wait\n",
}


def load_stand_ins(cluster: KubernetesCluster) -> None:
    """Import both images on all nodes. Debian's packages are downloaded the first time."""
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        scratch = Path(name)
        if not ROOT.exists():
            _unpack(scratch).rename(ROOT)
        for path, text in FILES.items():
            (ROOT / path).parent.mkdir(parents=True, exist_ok=True)
            (ROOT / path).write_text(text)
            (ROOT / path).chmod(0o755)
        run_step("tar", "--create", "--file", scratch / "layer", "--exclude=./usr/share", ".", directory=ROOT)
        layer = (scratch / "layer").read_bytes()
        for image, command in ((TOOLS, ["echo-server"]), (COREDNS, ["/coredns"])):
            settings = {"Entrypoint": command, "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin:/busybox:/stand-in"]}
            cluster.load(pack_image(scratch / "image", image, layer, settings))


def _unpack(scratch: Path) -> Path:
    root = scratch / "root"
    Archive(scratch / "apt").unpack(*PACKAGES, root=root, dependencies=True)
    shutil.copy(find_coredns(), root)
    for name in ("busybox", "tmp"):
        (root / name).mkdir(exist_ok=True)
    (root / "tmp").chmod(0o1777)
    run_step("chroot", root, "/bin/busybox", "--install", "-s", "/busybox", directory=root)
    (root / "usr/bin/nc").symlink_to("/bin/nc.openbsd")
    return root
