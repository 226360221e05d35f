/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The cluster that a pod identity belongs to. Each call costs a map lookup, so these functions are
 * only for the first packet of a flow. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "maps/identity.h"
#include "maps/numbering.h"

/* Return the identity that stands for the unknown pods of an identity's cluster. That is
 * IDENTITY_POD for the local cluster, and IDENTITY_POD with the cluster ID in the upper bits for a
 * remote cluster. Identities without a cluster ID are local: the reserved identities, and those
 * allocated before the cluster joined a mesh.
 */
static __always_inline __u32 unknown_pod_of(__u32 identity)
{
	__u32 zero = 0, shift, cluster_id;
	const volatile __u32 *word = bpf_map_lookup_elem(&cilia_numbering, &zero);
	union {
		__u32 word;
		struct numbering is;
	} own;

	cpu_barrier(); /* the agent stores the numbering before the ipcache entry of `identity` */
	own.word = word ? *word : 0;
	shift = own.is.shift & 31;
	cluster_id = identity >> shift;
	if (!shift || cluster_id == own.is.cluster_id)
		return IDENTITY_POD;
	return cluster_id << shift | IDENTITY_POD;
}

/* Return true if two pod identities belong to the same cluster. */
__noinline bool is_same_cluster(__u32 one, __u32 other)
{
	return unknown_pod_of(one) == unknown_pod_of(other);
}
