/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Cluster of a pod, by its number. Each question costs a lookup: for first packets only. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/identity.h"
#include "maps/numbering.h"

/* Identity of the unknown pods of the cluster that a pod's number is of: IDENTITY_POD for ours, and
 * the same below its id for a remote one. Numbers without an id are ours: the reserved ones, and
 * those from before the mesh.
 *
 * Inlined: policy asks at the end of the deepest chain of calls, where Linux 6.1 has no stack left
 * for another frame. */
static __always_inline __u32 unknown_pod_of(__u32 identity)
{
	__u32 zero = 0, shift, cluster_id;
	const volatile __u32 *word = bpf_map_lookup_elem(&cilia_numbering, &zero);
	union {
		__u32 word;
		struct numbering is;
	} own = {.word = word ? *word : 0};

	shift = own.is.shift & 31;
	cluster_id = identity >> shift;
	if (!shift || cluster_id == own.is.cluster_id)
		return IDENTITY_POD;
	return cluster_id << shift | IDENTITY_POD;
}

/* Tell whether two pods' numbers are of one cluster.
 *
 * Global, so that the verifier looks at it once, not on each way that leads here. */
__noinline bool is_same_cluster(__u32 one, __u32 other)
{
	return unknown_pod_of(one) == unknown_pod_of(other);
}
