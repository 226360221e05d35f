/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The ipcache: identity and node of any address, by longest prefix match.
 *
 * Writer: the agent, from the endpoints and nodes tables. Readers: every program, on the first
 * packet of a flow. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

struct ipcache_key {
	__u32 prefixlen; /* 0..128; a single IPv4 address has 128 too */
	struct address address;
};

enum ipcache_flag {
	IPCACHE_ROUTED = 1,   /* packets to it use the underlay, not the tunnel */
	IPCACHE_BARRED = 2,   /* blocked for all pods, in both directions; it has no identity */
	IPCACHE_FOREIGN = 4,  /* network, address block or node of a remote cluster */
	IPCACHE_UNPLACED = 8, /* pod network of a remote cluster, or a block without a node */
	/* A policy names this blocked address. The host firewall needs that prefix identity, whose
	 * 24 bits are in the high byte of `flags` and in `owner`. `identity` must stay 0. */
	IPCACHE_HIDES_PREFIX = 16,
	IPCACHE_CILIUM = 32, /* address, block or pod of a node that runs Cilium */
	/* Address of a node of this cluster that does not masquerade its pods towards this node,
	 * and expects the same in return (lib/policy/pod_to_node.h). */
	IPCACHE_KEEPS_PODS = 64,
	IPCACHE_ADVERTISED = 128, /* local pod in a network that the node advertises by BGP */
};

struct ipcache_entry {
	__u32 identity;
	/* Underlay address of the node that has this prefix; 0: none. Tunnelled packets from the
	 * prefix must come from that node. */
	__be32 tunnel;
	__u16 flags; /* enum ipcache_flag */
	/* Endpoint generation, which differs between successive pods with the same address. 0: not
	 * a pod of another node. */
	__u16 owner;
};

_Static_assert(sizeof(struct ipcache_key) == 20, "ipcache_key");
_Static_assert(sizeof(struct ipcache_entry) == 12, "ipcache_entry");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 512000);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ipcache_key);
	__type(value, struct ipcache_entry);
} cilia_ipcache SEC(".maps");
