"""The command line prints the warnings about null fields and annotations."""

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, annotations: {cilia.io/shadw: "true"}}
spec: {endpointSelector: {}, ingress: [{fromEndpoints: , toPorts: [{ports: [{port: "80"}]}]}]}
"""
SERVICE = (
    "{apiVersion: v1, kind: Service, metadata: {name: web, annotations: {io.cilium/a: b}}, spec: {ports: [{port: 80}]}}"
)


def test_policy_validate_succeeds_despite_printing_warnings(cilia, tmp_path):
    (file := tmp_path / "policy.yaml").write_text(POLICY)
    run = cilia("policy", "validate", "-f", str(file))
    assert run.code == 0
    assert "the annotation cilia.io/shadw has no effect" in run.err
    assert "spec.ingress[0].fromEndpoints has no value (null)" in run.err


def test_service_client_side_dry_run_succeeds_despite_printing_warnings(cilia, tmp_path):
    (file := tmp_path / "service.yaml").write_text(SERVICE)
    run = cilia("service", "apply", "--dry-run=client", "-f", str(file))
    assert run.code == 0
    assert "the annotation io.cilium/a has no effect" in run.err
