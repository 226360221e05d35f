/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The egress gateways of local pods (docs/internals/egress-gateway.md).
 *
 * Writer: the agent. Readers: from_pod and from_overlay, when they evaluate a flow to the world.
 * Lifetime: pinned; outlives the agent. Both maps are empty while the feature is off. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

/* Prefix lengths of struct egress_rule_key. Length 0 drops the flows of unclassified pods. */
enum egress_bits {
	EGRESS_BITS_POD = 48,    /* the default of a classified pod */
	EGRESS_BITS_FAMILY = 64, /* plus the length of a destination prefix, as in the ipcache */
};

struct egress_rule_key {
	__u32 prefixlen;
	__u32 identity; /* so that a relabelled pod changes its rules together with its policy */
	__u16 endpoint;
	__u16 family; /* 4 or 6, because ::/0 must not match IPv4 addresses */
	struct address destination;
};

struct egress_rule {
	__u32 group;     /* 0 is a group without gateways */
	__u32 is_direct; /* the flow uses no gateway */
};

struct egress_path_key {
	__u32 group;
	__be32 node; /* a gateway of the group; 0: the entry for new flows */
	__u32 family;
};

struct egress_path {
	__be32 node;      /* the gateway that these flows use from now on; 0: none */
	__u8 is_floating; /* connections survive a change of the gateway */
	__u8 is_silent;   /* for the next agent: the gateway does not respond to probes */
	__u8 pad[2];
};

_Static_assert(sizeof(struct egress_rule_key) == 28, "egress_rule_key");
_Static_assert(sizeof(struct egress_path) == 8, "egress_path");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 512000);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct egress_rule_key);
	__type(value, struct egress_rule);
} cilia_egress_rules SEC(".maps");

/* The loader enlarges it if the feature is on. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 64);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct egress_path_key);
	__type(value, struct egress_path);
} cilia_egress_paths SEC(".maps");
