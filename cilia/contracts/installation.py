"""Names that several parts of an installation of Cilia must agree on, mostly on Kubernetes.

They are used by the CLI, the nodes, and the issuers of Cilia's certificates.
"""

from typing import Final

ADMIN_SECRET: Final = "cilia-admin"
"""Secret with an admin's credentials. Its items URLS_KEY and CLUSTER_KEY contain the NATS URLs and
the name of the cluster.
"""
OBSERVER_SECRET: Final = "cilia-observer"
"""Secret with read-only credentials, and the same items as ADMIN_SECRET."""
SECRET_USER: Final = "kubectl"
"""The individual name in the certificates of ADMIN_SECRET and OBSERVER_SECRET."""
AUTHORITY_SECRET: Final = "cilia-authority"
"""Secret with the certificate authorities and their keys (:mod:`cilia.runtime.pki.secret`)."""
TRUST_SECRET: Final = "cilia-trust"
"""Secret with the certificates of the authorities that nodes trust."""
URLS_KEY: Final = "nats"
CLUSTER_KEY: Final = "cluster"
SECRET_LABELS: Final = {"app.kubernetes.io/name": "cilia", "app.kubernetes.io/managed-by": "cilia-issuer"}
ENROLMENT_PATH: Final = "/v1/certificate"
"""HTTP path to which a node posts its current certificate, together with its token."""
RENEWAL_PATH: Final = "/v1/renewal"
"""HTTP path to which anyone may post a certificate, to get the newest one for the same key."""
ISSUER_PORT: Final = 4225
