"""Changes the members of the etcd that the Helm chart runs.

A node without data joins as a learner, which has no vote and therefore cannot break the quorum.
Cilia's certificate issuers also record the member list in a Secret, and promote a learner once it
has caught up. That Secret tells an empty node that a cluster exists, so that it never starts a
second one.

==========  ======================================================================================
membership  etcd's calls that list, add, promote and remove members
join        the init container's program, which makes its node a member
==========  ======================================================================================
"""
