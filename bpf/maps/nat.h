/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Masquerading: packets from pods to the world leave with the node's address and a NAT port.
 *
 * The mapping of a flow is two entries: the forward entry for the pod's packets, and the reply
 * entry for the packets that come back to the node. The map is not an LRU, so inserting an entry
 * never evicts another. An ICMP echo request of the node itself has only a reply entry, which keeps
 * pods from taking its identifier.
 *
 * Writers: the programs at the uplinks. The agent removes mappings whose flow is no longer in
 * cilia_ct4 or cilia_ct6. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/ipcache.h"

struct nat_key {
	struct address remote;
	struct address local; /* forward entry: the pod's address; reply entry: the node's */
	__be16 remote_port;
	__be16 local_port; /* ICMP: the identifier; `remote_port` is then the request's type */
	__u8 protocol;
	__u8 is_reply; /* 1: key of a reply entry */
	__u8 pad[2];
} __attribute__((aligned(8)));

/* The address and port that the key's `local` and `local_port` are translated to. */
struct nat_entry {
	/* nat_tag() of the key; 0: unknown. It is the first member, because the kernel overwrites a
	 * reused element from its start. */
	__u32 tag;
	/* Time of the latest check that no socket of the node has the port. If `is_node` is set,
	 * time of the latest packet. */
	__u32 checked;
	__u32 number;   /* position in the endpoint's eviction queue */
	__u16 endpoint; /* ID of the endpoint whose quota it uses; 0: none */
	__be16 port;
	struct address address;
	__u8 is_node; /* replies are for the node itself, and are not translated */
	__u8 pad[3];
};

_Static_assert(sizeof(struct nat_key) == 40, "nat_key");
_Static_assert(sizeof(struct nat_entry) == 36, "nat_entry");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__type(key, struct nat_key);
	__type(value, struct nat_entry);
} cilia_nat SEC(".maps");

/* Bounds of an endpoint's eviction queue, by endpoint ID. Its mappings have the numbers from `tail`
 * up to, but not including, `head`. Both counters wrap. Their difference counts against the
 * endpoint's quota, even if some of those mappings were already removed.
 *
 * Writers: the programs at the uplinks. Lifetime: pinned; outlives the agent. */
struct nat_usage {
	__u32 head;
	__u32 tail;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 65536);
	__type(key, __u32);
	__type(value, struct nat_usage);
} cilia_nat_usage SEC(".maps");

/* Key of cilia_nat_turns, which holds the eviction queues. A "turn" is a position in an endpoint's
 * queue, and its value is the key of a forward entry. A new mapping joins the end of the queue. A
 * mapping that reaches the front while it is still in use moves to the end again.
 *
 * Writers: the programs at the uplinks. The agent removes the position of each mapping that it
 * removes. Lifetime: pinned; outlives the agent. */
struct nat_turn {
	__u32 number;
	__u16 endpoint;
	__u8 pad[2];
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct nat_turn);
	__type(value, struct nat_key);
} cilia_nat_turns SEC(".maps");

/* Range of the ports and ICMP echo identifiers that new mappings use. It excludes the ephemeral
 * ports of the node's own connections. The struct is one 64-bit word, so that it changes
 * atomically. All zero: there are no ports.
 *
 * Writer: the agent, which follows net.ipv4.ip_local_port_range. Lifetime: pinned. */
struct nat_ports {
	__u16 first;
	__u16 last;
	/* `lowest` to `highest` also covers earlier ranges, whose ports mappings may still have. */
	__u16 lowest;
	__u16 highest;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct nat_ports);
} cilia_nat_ports SEC(".maps");

/* Destination prefixes that can route to pod addresses, so packets to them are not masqueraded. The
 * value is unused.
 *
 * Writer: the agent, from its settings and the pod networks of the nodes table. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 512000); /* as cilia_ipcache, which also holds every node's blocks */
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ipcache_key);
	__type(value, __u32);
} cilia_non_masquerade SEC(".maps");
