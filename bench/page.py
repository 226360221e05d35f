"""Measures the web page's time to first render and its longest frame, with 200 workloads.

It needs Chromium (``tools/bootstrap browser``), which runs without a GPU here. The Hubble relay
sends sorted batches of flows 20 times per second. An injected script splits these batches into more
than 60 updates per second.
"""

import argparse
import sys
from collections.abc import Iterator
from typing import Final

from playwright.sync_api import Browser, ViewportSize

from bench.report import Figure, report_until_interrupted, summarize
from laboratory.page.browser import forward_page, open_browser, with_query
from laboratory.page.scenes import TEAMS, build_company, observed_cluster, traffic

SCREEN: Final = ViewportSize(width=1440, height=900)
VIEWS: Final = {"folded": {}, "namespace": {"focus": "payments/"}, "unfolded": {"toggled": ",".join(TEAMS)}}
FIRST_PICTURE: Final = """
window.pictured = new Promise(function look(done, fail) {
  if (fail) setTimeout(fail, 60000, "no picture within a minute");
  const isWhole = document.querySelectorAll(".workload").length >= 10
    && document.querySelector(".legend").textContent.includes("200 workloads");
  requestAnimationFrame(() => isWhole ? done(performance.now()) : look(done));
});
"""
SIXTY_UPDATES: Final = """
window.updates = 0;
window.TextDecoderStream = function () {
  const decoder = new TextDecoder(), rows = [], links = [];
  let rest = "", volumes = null;
  return new TransformStream({
    start: (out) => setInterval(() => {
      const some = (all) => all.splice(0, Math.ceil(all.length / 4));
      out.enqueue(JSON.stringify({rows: some(rows), links: some(links), volumes, notices: []}) + "\\n");
      volumes = null;
      updates++;
    }, 12), // ticks are left out while the page draws
    transform(bytes) {
      const lines = (rest + decoder.decode(bytes, {stream: true})).split("\\n");
      rest = lines.pop();
      for (const update of lines.map((line) => JSON.parse(line))) {
        rows.push(...update.rows);
        links.push(...update.links);
        volumes = update.volumes ?? volumes;
      }
    },
  });
};
"""
FRAMES: Final = """async (seconds) => {
  const next = () => new Promise(requestAnimationFrame).then(() => performance.now());
  const times = [await next()], before = updates;
  while (times.at(-1) - times[0] < 1000 * seconds) times.push(await next());
  return [Math.max(...times.slice(1).map((time, at) => time - times[at])), (updates - before) / seconds];
}"""


def first_picture(browser: Browser, link: str) -> float:
    """Return the milliseconds until the whole map is drawn, with nothing in the browser's cache."""
    with browser.new_page(viewport=SCREEN) as page:
        page.add_init_script(FIRST_PICTURE)
        page.wait_for_timeout(1500)  # a new window starts processes, which takes as long as the page
        page.goto(link)
        return float(page.evaluate("pictured"))


def frames(browser: Browser, link: str, view: str, rounds: int) -> Iterator[Figure]:
    """Yield the longest frame of each round of three seconds, and the updates that came."""
    with browser.new_page(viewport=SCREEN) as page:
        page.add_init_script(SIXTY_UPDATES)
        page.goto(with_query(link, **VIEWS[view]))
        page.locator(".wire").first.wait_for()
        _, *measured = [page.evaluate(FRAMES, 3) for _ in range(rounds + 1)]
    yield summarize(f"page.{view}.longest_frame.ms", "ms", [longest for longest, _ in measured])
    yield summarize(f"page.{view}.updates.per_s", "1/s", [rate for _, rate in measured])


def measure(rounds: int) -> Iterator[Figure]:
    """Yield all figures."""
    with (
        observed_cluster() as cluster,
        traffic(build_company(cluster), 60),
        forward_page(cluster) as link,
        open_browser() as browser,
    ):
        for view in VIEWS:
            yield from frames(browser, link, view, rounds)
        yield summarize("page.first_picture.ms", "ms", [first_picture(browser, link) for _ in range(rounds)])


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    parser.add_argument("--quick", action="store_true", help="run 3 rounds instead of 9")
    arguments = parser.parse_args()
    return report_until_interrupted(measure(3 if arguments.quick else 9), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
