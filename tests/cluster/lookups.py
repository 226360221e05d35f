"""Sends DNS queries from a pod to its node's resolver."""

import json
import subprocess

import dns.exception
import dns.message
import dns.query

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside


def gateways(pod):
    """Return the pod's gateway of each family."""
    with inside(netns_path(pod.network)):
        shown = [subprocess.check_output(["ip", family, "-j", "route", "show", "default"]) for family in ("-4", "-6")]
    return [route["gateway"] for text in shown for route in json.loads(text)]


def look_up(pod, name, kind="A", *, server="", over="udp", seconds=5):
    """Send one query. Return the sorted values of its answer, or None if there is no response."""
    server = server or gateways(pod)[0]
    try:
        with inside(netns_path(pod.network)):
            response = getattr(dns.query, over)(dns.message.make_query(name, kind), server, seconds)
    except (dns.exception.Timeout, OSError, EOFError):
        return None
    return sorted(str(each) for group in response.answer for each in group)
