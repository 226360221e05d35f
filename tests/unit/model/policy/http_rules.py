"""Parts of policies with HTTP and TLS rules."""

from tests.unit.model.policy.mesh import Json


def on(*ports: int | str, **fields: Json) -> Json:
    """Return a rule for any peer on TCP ports, by default on port 80."""
    return {"toPorts": [{"ports": [{"port": str(each), "protocol": "TCP"} for each in ports or (80,)], **fields}]}


def http(*ports: int | str, **rule: Json) -> Json:
    return on(*ports, rules={"http": [rule]})


def secret(name: str = "key", **fields: Json) -> Json:
    return {"secret": {"name": name, **fields}}
