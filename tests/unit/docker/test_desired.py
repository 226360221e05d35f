"""A container's namespace and labels come from its user, never from its image."""

import msgspec
import pytest

from cilia.client.docker.containers import describe_endpoint
from cilia.runtime.errors import BadInput
from services.docker.desired import endpoint_of, parse_port
from services.docker.inventory import Member, Network, Summary

BUILT = {"com.docker.compose.project": "my_blog", "com.docker.compose.service": "web"}
COMPOSED = BUILT | {"com.docker.compose.config-hash": "1"}


@pytest.mark.parametrize(
    ("labels", "of_image", "options", "expected"),
    [
        ({}, {}, {}, ("default", {})),
        (COMPOSED, BUILT, {}, ("my-blog", {"app": "web"})),
        (BUILT, BUILT, {}, ("default", {})),
        (COMPOSED, COMPOSED, {}, ("default", {})),
        (COMPOSED, {}, {"namespace": "a"}, ("a", {"app": "web"})),
        (COMPOSED | {"cilia.namespace": "b", "cilia.label.app": "x"}, {}, {"namespace": "a"}, ("b", {"app": "x"})),
    ],
)
def test_container_labels_override_docker_network_options_which_override_compose(labels, of_image, options, expected):
    listed = {"Id": "1", "Names": ["/a/link", "/My_Web"], "NetworkSettings": {}, "ImageID": "i", "Labels": labels}
    joined = (Network("n", "net", options), Member("My_Web", "e", "10.244.0.2/32"))
    wanted = endpoint_of(msgspec.convert(listed, Summary), *joined, image_labels=of_image, netns="/netns")
    assert (wanted.namespace, wanted.labels) == expected
    assert (wanted.name, wanted.addresses) == ("my-web", ("10.244.0.2",))


@pytest.mark.parametrize(("protocol", "port"), [("tcp", "x"), ("tcp", "65536"), ("udp", "90-80"), ("sctp", "80")])
def test_error_names_container_port_that_cannot_be_published(protocol, port):
    with pytest.raises(BadInput, match=f"published port 53/{protocol}"):
        parse_port(protocol, "", port, 53)


@pytest.mark.parametrize(
    ("labels", "of_image", "expected"),
    [
        (COMPOSED, BUILT, "ComposeService/my-blog-web"),
        (BUILT | {"io.podman.compose.config-hash": "1"}, {}, "ComposeService/my-blog-web"),
        (COMPOSED, COMPOSED, "Container/web-https"),
        (COMPOSED | {"com.docker.compose.service": "_"}, {}, "Container/web-https"),
        (COMPOSED | {"cilia.owner": "Job/backup"}, {}, "Job/backup"),
    ],
)
def test_docker_endpoint_workload_is_its_compose_service_or_else_its_container(labels, of_image, expected):
    assert describe_endpoint("Web_https", labels, "/netns", image_labels=of_image).owner == expected
