"""Demo step that balances requests over the pods of a Service, and then drains one pod."""

from collections import Counter
from typing import Final

from cilia.cli.localcluster.demo.commands import run_command, show_command
from cilia.cli.localcluster.demo.screen import print_title, say
from cilia.cli.localcluster.demo.shop import HTTP
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import http_get

REQUESTS: Final = 40


async def show_balancing(pods: dict[str, Pod]) -> list[str]:
    """Send requests to the catalog's Service, and return the unexpected results."""
    print_title("Create a Service: one address for the catalog's pods, under the same policy")
    client = pods["shop/frontend-1"]
    show_command("cilia service apply -f examples/services/catalog.yaml --wait")
    show_command(f"cilia service trace --from {client.name} --to shop/catalog")
    address = run_command("cilia get svc shop/catalog -o 'jsonpath={.cluster_ips[0]}' 2>/dev/null").strip()
    surprises = await _count_responses(client, address, {"shop/catalog-1", "shop/catalog-2"})
    show_command("cilia service mark shop/catalog catalog-1 --state maintenance --wait")
    surprises += await _count_responses(client, address, {"shop/catalog-2"})
    run_command("cilia service mark shop/catalog catalog-1 --state active")
    return surprises


async def _count_responses(client: Pod, address: str, expected: set[str]) -> list[str]:
    responses = Counter([await http_get(client, address, HTTP) or "no backend" for _ in range(REQUESTS)])
    line = f"{REQUESTS} requests to {address}: " + ", ".join(f"{n} to {name}" for name, n in sorted(responses.items()))
    say(f"{line}\n")
    return [] if responses.keys() == expected else [line]
