/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Layout of pod identities in a cluster mesh: the bits from `shift` upwards are the cluster ID. The
 * struct is one word, so that it changes atomically. All zero: there is no mesh, and every pod
 * belongs to the local cluster.
 *
 * Writer: the agent, from the local cluster's row, before it writes any entry of a remote cluster
 * to cilia_ipcache. Readers: every program, on the first packet of a flow. Lifetime: pinned;
 * outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

struct numbering {
	__u16 cluster_id; /* ID of the local cluster */
	__u16 shift;
};

_Static_assert(sizeof(struct numbering) == 4, "numbering");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct numbering);
} cilia_numbering SEC(".maps");
