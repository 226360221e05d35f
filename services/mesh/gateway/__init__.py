"""Gateway through which remote clusters read the state that this cluster shares with them.

It speaks etcd's protocol over mutual TLS. Remote clusters get no direct access to etcd, because
etcd's roles do not stop a malicious user. Before etcd's 2026 fixes, a nested transaction could read
and write any key (GHSA-rfx7-8w68-q57q), and any user could compact or raise the alarm that blocks
all writes (GHSA-q8m4-xhhv-38mg). etcd also does not close the watches of a revoked user.
"""
