/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Numbering of pods in a mesh of clusters: a number has its cluster's id from bit `shift` on. One
 * word, so that it changes at once; all zero: there is no mesh, and every pod is ours.
 *
 * Writer: the agent, from its cluster's row, before cilia_ipcache has anything of another cluster.
 * Readers: every program, for the first packet of a flow. Lifetime: pinned; outlives the agent.
 */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

struct numbering {
	__u16 cluster_id; /* ours */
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
