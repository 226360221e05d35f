"""Defines the demo's example application, a web shop: its pods and the requests between them."""

from typing import Final

NAME: Final = "demo"
HTTP: Final = 80
BACKEND_LABELS: Final = {"tier": "backend"}
PODS: Final = (
    ("node1", "edge", "gateway-1", {"app": "gateway"}),
    ("node2", "edge", "gateway-2", {"app": "gateway"}),
    ("node3", "edge", "monitoring", {"app": "monitoring"}),
    ("node1", "shop", "frontend-1", {"app": "frontend"}),
    ("node2", "shop", "frontend-2", {"app": "frontend"}),
    ("node3", "shop", "frontend-3", {"app": "frontend"}),
    ("node1", "shop", "catalog-1", {"app": "catalog"} | BACKEND_LABELS),
    ("node3", "shop", "catalog-2", {"app": "catalog"} | BACKEND_LABELS),
    ("node2", "shop", "cart-1", {"app": "cart"} | BACKEND_LABELS),
    ("node3", "shop", "cart-2", {"app": "cart"} | BACKEND_LABELS),
    ("node2", "shop", "db", {"app": "db"}),
    ("node1", "shop", "batch", {"app": "batch"}),
)
REQUESTS: Final = (
    ("edge/gateway-1", "shop/frontend-1"),
    ("edge/gateway-1", "shop/frontend-3"),
    ("shop/frontend-1", "shop/catalog-1"),
    ("shop/frontend-2", "shop/cart-2"),
    ("shop/catalog-1", "shop/db"),
    ("shop/cart-2", "shop/db"),
    ("edge/gateway-1", "shop/db"),
    ("shop/frontend-1", "shop/db"),
    ("shop/batch", "shop/catalog-2"),
    ("edge/monitoring", "shop/catalog-2"),
)
ALLOWED: Final = frozenset(REQUESTS[:6])
"""Requests that the policies of ``examples/shop`` allow."""
SCRAPE: Final = ("edge/monitoring", "shop/catalog-2")
"""The additional request that the policy in ``examples/live`` allows."""
