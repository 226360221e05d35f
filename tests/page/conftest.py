"""Fixtures for browser tests: a cluster with sample traffic, and a fresh page that must log no
error.
"""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.page.browser import forward_page, open_browser
from laboratory.page.scenes import build_shop, observed_cluster, traffic
from laboratory.programs.envoy import envoy_path
from tests.page.pictures import SCREENS
from tools.tree import ROOT

expect.set_options(timeout=60_000)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the bookstore's tests last, because other tests count the map's arrows."""
    items.sort(key=lambda item: "bookstore" in getattr(item, "fixturenames", ()))


@pytest.fixture(scope="session")
def paused() -> set[str]:
    """Clients whose traffic a test has stopped."""
    return set()


@pytest.fixture(scope="session")
def cluster(paused: set[str]) -> Iterator[LocalCluster]:
    with observed_cluster({"proxy-envoy": str(envoy_path())}) as cluster, traffic(build_shop(cluster), 10, paused):
        yield cluster


@pytest.fixture(scope="session")
def link(cluster: LocalCluster) -> Iterator[str]:
    with forward_page(cluster) as link:
        yield link


@pytest.fixture(scope="session")
def browser(link: str) -> Iterator[Browser]:
    with open_browser() as browser:
        yield browser


@pytest.fixture
def tolerated() -> list[str]:
    """Parts of the console's messages that a test provokes."""
    return []


@pytest.fixture
def page(browser: Browser, tolerated: list[str]) -> Iterator[Page]:
    said: list[str] = []
    with browser.new_page(viewport=SCREENS["desktop"]) as page:
        page.on("console", lambda message: said.append(message.text))
        page.on("pageerror", lambda error: said.append(str(error)))
        yield page
    assert [text for text in said if not any(part in text for part in tolerated)] == []


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name)


def violations(page: Page) -> list[str]:
    """Return what axe-core finds, by all its default rules."""
    if not page.evaluate("'axe' in window"):
        page.evaluate((ROOT / "web/node_modules/axe-core/axe.min.js").read_text())
    found = page.evaluate("axe.run({resultTypes: ['violations']}).then((result) => result.violations)")
    return [f"{each['id']}: {node['html']}: {node['failureSummary']}" for each in found for node in each["nodes"]]
