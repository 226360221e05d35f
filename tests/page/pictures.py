"""Takes the screenshots for docs/web from a cluster with traffic: ``make pictures``."""

from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

from playwright.sync_api import Browser, Page, ViewportSize

from cilia.runtime.files.resources import EXAMPLES
from laboratory.page.browser import forward_page, open_browser, with_query
from laboratory.page.scenes import build_company, build_shop, observed_cluster, traffic
from laboratory.programs.envoy import envoy_path
from tests.page.bookstore import Bookstore, open_bookstore
from tools.tree import ROOT

Theme = Literal["light", "dark"]
THEMES: Final[tuple[Theme, ...]] = ("light", "dark")
SCREENS: Final = {
    "desktop": ViewportSize(width=1440, height=900),
    "tablet": ViewportSize(width=820, height=1100),
    "phone": ViewportSize(width=390, height=844),
}
DROP: Final = {"from": "edge/monitoring", "to": "shop/catalog"}
WITHOUT_CART: Final = (EXAMPLES / "shop/frontend.yaml").read_text().replace("[catalog, cart]", "[catalog]")


@contextmanager
def picture(browser: Browser, link: str, subject: str, screen: str, theme: Theme) -> Iterator[Page]:
    """Open a link, and keep what it shows after the block."""
    with browser.new_page(viewport=SCREENS[screen], color_scheme=theme) as page:
        page.goto(link)
        yield page
        page.wait_for_timeout(3000)  # for volumes
        taken = page.context.new_cdp_session(page).send("Page.captureScreenshot", {"format": "webp", "quality": 88})
        (ROOT / f"docs/web/{subject}-{screen}-{theme}.webp").write_bytes(b64decode(taken["data"]))


def take_shop(browser: Browser, link: str) -> None:
    for theme in THEMES:
        for screen in SCREENS:
            with picture(browser, link, "map", screen, theme) as page:
                page.locator(".detail", has_text="kB/s").last.wait_for()
    with picture(browser, with_query(link, **DROP), "drop", "desktop", "dark") as page:
        page.get_by_text("Smallest policy").wait_for()
        page.locator(".facts").wait_for()
    with picture(browser, with_query(link, view="what-if"), "what-if", "desktop", "light") as page:
        page.get_by_label("Policy").fill(WITHOUT_CART)
        page.keyboard.press("Control+Enter")
        page.get_by_role("table").wait_for()
    with picture(browser, with_query(link, view="cluster"), "cluster", "desktop", "light") as page:
        page.get_by_text("Health matrix").wait_for()


def take_requests(browser: Browser, link: str, bookstore: Bookstore) -> None:
    for theme in THEMES:
        with picture(browser, with_query(link, filter="-n books"), "requests", "desktop", theme) as page:
            bookstore.browse()
            page.locator(".wire.has-error").first.wait_for(state="attached")


def main() -> None:
    with (
        observed_cluster({"proxy-envoy": str(envoy_path())}) as cluster,
        forward_page(cluster) as link,
        open_browser() as browser,
    ):
        with traffic(build_shop(cluster), 20):
            take_shop(browser, link)
        with open_bookstore(cluster) as bookstore:
            take_requests(browser, link, bookstore)
        link = with_query(link, filter="--not -n shop --not -n books")
        with traffic(build_company(cluster), 100):
            with picture(browser, link, "many", "desktop", "light") as page:
                page.get_by_text("200 workloads").wait_for()
            with picture(browser, link, "focus", "desktop", "light") as page:
                page.get_by_label("Unfold namespace payments").click()
                page.mouse.move(0, 0)


if __name__ == "__main__":
    main()
