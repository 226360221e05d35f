"""Records a real API server's responses, for ``make test`` to replay.

``python -m tests.kubernetes.recording`` records:

- a list of pods in two pages;
- a watch with bookmarks, in which ``web`` gets new labels and a status, ``late`` is bound to a
  node, and ``goes`` is deleted;
- a watch from an expired resource version.
"""

import json
import os
import tempfile
from pathlib import Path
from typing import Final
from urllib.parse import quote

from laboratory.kubernetes.apiserver import start_apiserver
from laboratory.kubernetes.fake_api.objects import namespace, pod
from laboratory.kubernetes.fake_api.patches import merge

RECORDED: Final = Path(__file__).parents[1] / "unit" / "kubernetes" / "api" / "recorded"


def main() -> None:
    """Record."""
    os.environ["ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL"] = "1s"  # or there is no bookmark
    container = {"name": "main", "image": "pause", "ports": [{"name": "http", "containerPort": 8080}]}
    web = merge(pod("default/web", "node.a", v="1"), {"spec": {"containers": [container]}})
    with tempfile.TemporaryDirectory() as directory, start_apiserver(Path(directory)) as api:

        def record(name: str, query: str) -> str:
            said = api.kubectl("get", "--raw", f"/api/v1/pods?{query}")
            (RECORDED / name).write_text(said)
            return said

        api.apply(pod("default/goes"), web)
        first = json.loads(record("page1.json", "limit=1"))["metadata"]
        record("page2.json", f"limit=1&continue={quote(first['continue'])}")
        api.kubectl("label", "--overwrite", "pod", "web", "v=2")
        api.kubectl("patch", "pod", "web", "--subresource=status", "-p", '{"status": {"phase": "Running"}}')
        api.apply(pod("default/late"))
        api.kubectl("delete", "pod", "goes", "--force")
        api.apply(namespace("later"))
        since = f"watch=true&resourceVersion={first['resourceVersion']}"
        record("watch.jsonl", f"{since}&allowWatchBookmarks=true&timeoutSeconds=10")
        api.process.kill()
        api.process.start()
        record("expired.jsonl", f"{since}&timeoutSeconds=6")


if __name__ == "__main__":
    main()
