"""Names in an installation in Kubernetes that its issuer, its nodes and the command line share."""

from typing import Final

ADMIN_SECRET: Final = "cilia-admin"
"""Secret with an admin's credentials, and under the next two keys where they are good."""
URLS_KEY: Final = "nats"
CLUSTER_KEY: Final = "cluster"
SECRET_LABELS: Final = {"app.kubernetes.io/name": "cilia", "app.kubernetes.io/managed-by": "cilia-issuer"}
ENROLMENT_PATH: Final = "/v1/certificate"
"""Path to which a node posts the certificate that it has, with its token."""
