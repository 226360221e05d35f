"""git and S3, behind each pair's nginx."""

import json
from pathlib import Path
from threading import Lock

import pytest

from laboratory.kubernetes.binaries import CACHE
from laboratory.wait import block_until
from tests.cluster.differential.nginx import DOWNLOAD
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import Program, curl, run

pytestmark = pytest.mark.cluster
WEED = CACHE / "seaweedfs-4.18/bin/weed"
ONE_AT_A_TIME = Lock()
"""All pairs share one SeaweedFS, which has timeouts of its own."""
KEY, SECRET = "shop", "only-for-tests"
SIGNED = ("--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY}:{SECRET}", "-Hx-amz-content-sha256: UNSIGNED-PAYLOAD")


def test_git_push_and_clone_work_through_envoy(site):
    content = DOWNLOAD[:1_500_000]  # above http.postBuffer, so the push is chunked

    def workload(pair):
        def git(arguments):
            settings = "user.name=Ann", "user.email=ann@shop.test", f"http.sslCAInfo={pair.certificate}"
            run("git", *(word for each in settings for word in ("-c", each)), *arguments.split(), cwd=pair.directory)

        git("init -q -b main --bare repositories/shop")
        git("-C repositories/shop config http.receivepack true")
        git("init -q -b main work")
        (pair.directory / "work/file").write_bytes(content)
        git("-C work add file")
        git("-C work commit -q -m first")
        with Program("fcgiwrap", "-s", f"unix:{pair.directory}/git.sock"):
            block_until(lambda: run("ss", "-Hlx", "src", pair.directory / "git.sock"))
            git(f"-C work push -q {pair.url(Port.NGINX, '/repositories/shop')} main")
            for port in (Port.NGINX, Port.NGINX_TLS):
                git(f"clone -q {pair.url(port, '/repositories/shop')} clone{port}")
        return [file.read_bytes() == content for file in pair.directory.glob("clone*/file")]

    with site.through_envoy():
        site.compare(workload, [True, True])


@pytest.fixture(scope="module")
def s3(site):
    """Run one SeaweedFS for all pairs. It has only a loopback device, and its own /tmp."""
    socket = site.directory / "s3.sock"
    identity = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (site.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    # A new master waits 15 s before it adds a second volume, and uploads can fail meanwhile.
    script = f"""
        export WEED_MASTER_VOLUME_GROWTH_COPY_1=1
        ip link set lo up && mount -t tmpfs tmpfs /tmp &&
        exec {WEED} server -dir=/tmp -ip=127.0.0.1 -master.telemetry=false -master.peers=none \
            -master.volumeSizeLimitMB=1024 -s3 -s3.config=s3.json -s3.localSocket={socket.name} 2>s3.log
    """

    def can_put(path, *body):
        options = "-o", "/dev/null", "-w", "%{http_code}", "-X", "PUT", "--unix-socket", socket
        return run("curl", "-q", "-s", *SIGNED, *options, *body, f"http://s3.test{path}") == b"200"

    with Program("unshare", "--net", "--mount", "sh", "-c", script, cwd=site.directory) as weed:
        try:
            block_until(lambda: socket.name in Path(f"/proc/{weed.pid}/net/unix").read_text())
            block_until(lambda: can_put("/bucket"))
            block_until(lambda: can_put("/bucket/ready", "-d", "ready"))
            yield
        finally:
            weed.kill()  # a graceful stop takes many seconds


@pytest.mark.usefixtures("s3")
def test_s3_multipart_upload_and_download_work_through_envoy(site):
    def workload(pair):
        server, config = f"{pair.host}:{Port.S3}", pair.directory / "s3cmd.ini"
        config.write_text(
            f"[default]\naccess_key = {KEY}\nsecret_key = {SECRET}\nhost_base = {server}\nhost_bucket = {server}\n"
            "use_https = False\nbucket_location = us-east-1\nmultipart_chunk_size_mb = 5\nguess_mime_type = False\n"
        )
        key = f"s3://bucket/{pair.name}/café + 100%.bin"
        with ONE_AT_A_TIME:
            run("s3cmd", "-c", config, "put", site.directory / "download", key)
            return run("s3cmd", "-c", config, "get", key, "-") == DOWNLOAD

    with site.through_envoy():
        site.compare(workload, True)


@pytest.mark.usefixtures("s3")
def test_s3_signature_of_key_with_repeated_slashes_stays_valid_through_envoy(site):
    def workload(pair):
        request = *SIGNED, "-w", "%{http_code}", pair.url(Port.S3, f"/bucket/{pair.name}/a//b")
        return [curl(pair, *request, *options) for options in (["-XPUT", "-d", "object "], [], ["-XDELETE"])]

    with site.through_envoy():
        site.compare(workload, [b"200", b"object 200", b"204"])
