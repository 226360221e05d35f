/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Holds: the pods of other nodes that a local endpoint may not talk to yet, because their node does
 * not know the endpoint's identity and would apply the wrong rules to it.
 *
 * Writer: the agent, when an endpoint is created or relabelled, and when the other node confirms.
 * Readers: every program, on the first packet of a flow. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

struct hold_key {
	__u32 prefixlen;        /* 32 for the endpoint, plus the prefix length; 0 holds all */
	__u32 endpoint;         /* endpoint ID */
	struct address address; /* a block or address of the other node; ::/0 for all nodes */
};

_Static_assert(sizeof(struct hold_key) == 24, "hold_key");

/* The value is the revision that the other node must confirm. Only the agent reads it. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 262144);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct hold_key);
	__type(value, __u64);
} cilia_holds SEC(".maps");
