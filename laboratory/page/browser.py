"""Starts headless Chromium, and runs ``cilia ui`` to get the URL of a local cluster's web page."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlencode

from playwright.sync_api import Browser, sync_playwright

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.runtime.errors import Unavailable
from laboratory.command_line import PROGRAM


@contextmanager
def open_browser() -> Iterator[Browser]:
    """Run headless Chromium during the block. ``tools/bootstrap browser`` installs it."""
    flags = ("--disable-gpu", "--disable-lcd-text")
    with (
        sync_playwright() as driver,
        driver.chromium.launch(executable_path="/usr/bin/chromium", args=flags) as browser,
    ):
        yield browser


@contextmanager
def forward_page(cluster: LocalCluster) -> Iterator[str]:
    """Run ``cilia ui`` for the block, and yield its link."""
    command = (sys.executable, "-m", PROGRAM, "ui", "--port", "0", "--cluster", cluster.layout.name)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            if not (link := process.stdout and process.stdout.readline().strip()):
                raise Unavailable("the page", process.communicate()[1])
            yield link
        finally:
            process.kill()


def with_query(link: str, **query: str) -> str:
    """Add query parameters to the page's URL."""
    return link.replace("#", f"?{urlencode(query)}#")
