"""Gateway at which remote clusters read our export, by etcd's protocol and with mutual TLS.

They never reach etcd itself, whose roles are no defence against a user who means harm: before its
fixes of 2026 a nested transaction reads and writes every key (GHSA-rfx7-8w68-q57q), and any user
compacts, or raises the alarm that stops all writes (GHSA-q8m4-xhhv-38mg). Nor does it end the
watches of somebody who was revoked.
"""
