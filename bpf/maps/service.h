/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Services: frontends, and the sets of backends of which a new flow gets one.
 *
 * A set never changes: its name is a digest of what is in it. The next one is written beside it,
 * one store of the frontend switches, and the former goes after an RCU grace period; source ranges
 * likewise. Flows and affinities remember a backend's address, never its place in a set.
 *
 * Writer: the agent, which says in cilia_change when a frontend comes or goes or a backend goes.
 * Readers: the programs, for a flow's first packet and after such a change. Lifetime: pinned.
 */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

/* A LoadBalancer or external address has an entry of its own, with neither port nor protocol. */
struct frontend_key {
	struct address address; /* 0.0.0.0 or ::, of a port of nodes */
	__be16 port;
	__u8 protocol;
	__u8 is_external; /* for what comes by an uplink; else for pods and the node */
};

enum frontend_flag {
	FRONTEND_LOCAL = 0x01,   /* leads to backends of this node alone */
	FRONTEND_REJECTS = 0x02, /* answers if it has no backend */
	FRONTEND_DSR = 0x04,
	FRONTEND_DENIES_RANGES = 0x08,
	FRONTEND_HOST_PORT = 0x10, /* a port of this node, and not of all */
	FRONTEND_LEAST_LOADED = 0x20,
};

struct frontend {
	__u32 service; /* id */
	__u32 maglev;  /* size of the set's table; 0: it has none */
	__u64 set;
	__u64 ranges; /* name of its source ranges; 0: anybody may come */
	__u32 affinity_seconds;
	__u16 count; /* slots of the set */
	__u16 flags; /* enum frontend_flag */
};

struct slot_key {
	__u32 service;
	__u32 index;
	__u64 set;
};

/* Backend in a set, with its column of the alias method (Walker, 1977). */
struct slot {
	struct address address;
	__be16 port;
	__u16 weight;
	__u16 yields; /* draws of this slot, of 65536, that go to `alias` */
	__u16 alias;
};

/* Places of a Maglev table in one entry, which with its key and header fills a kilobyte. */
#define MAGLEV_PAGE 448

struct maglev_page {
	__u8 slots[MAGLEV_PAGE * sizeof(__u16)]; /* their indexes, in host order */
};

struct backend {
	__u32 service;
	struct address address;
	__be16 port;
	__u8 protocol;
	__u8 pad;
};

enum backend_flag {
	BACKEND_IN_CLUSTER_SET = 1, /* gets new flows of frontends that aren't FRONTEND_LOCAL */
	BACKEND_IN_LOCAL_SET = 2,
	BACKEND_KEEPS_FLOWS = 4,
	BACKEND_IS_REMOTE = 8, /* backend of a cluster whose nodes don't know our frontends */
};

struct source_range_key {
	__u32 prefixlen; /* 96 and those of the address */
	__u32 service;
	__u64 ranges;
	struct address address;
};

_Static_assert(sizeof(struct frontend_key) == 20, "frontend_key");
_Static_assert(sizeof(struct frontend) == 32, "frontend");
_Static_assert(sizeof(struct slot) == 24, "slot");
_Static_assert(sizeof(struct backend) == 24, "backend");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct frontend_key);
	__type(value, struct frontend);
} cilia_frontends SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 524288);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct slot_key);
	__type(value, struct slot);
} cilia_slots SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct slot_key); /* its index is the page's */
	__type(value, struct maglev_page);
} cilia_maglev SEC(".maps");

/* Backends of every state. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 262144);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct backend);
	__type(value, __u32); /* enum backend_flag */
} cilia_backends SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source_range_key);
	__type(value, __u32); /* the network's family: ::/0 holds no address of IPv4 */
} cilia_source_ranges SEC(".maps");
