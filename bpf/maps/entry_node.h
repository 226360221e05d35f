/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The other nodes at which external flows may enter the cluster, by a gapless index from 0.
 *
 * Writer: the agent, from the nodes table. Reader: from_uplink, for an ICMP error about an unknown
 * flow (lib/pipeline/error_copy.h). Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum entry_node_limit {
	MAX_ERROR_COPIES = 64, /* nodes that get a copy of one error */
	MAX_ENTRY_NODES = 256,
};

struct entry_node {
	struct address ipv4;
	struct address ipv6; /* all zero: none */
	__u32 total;         /* at index 0: the number of entries */
};

_Static_assert(sizeof(struct entry_node) == 36, "entry_node");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 2 * MAX_ENTRY_NODES); /* a full list must not raise a pressure alert */
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct entry_node);
} cilia_entry_nodes SEC(".maps");
