/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Services: frontends, and the backend sets from which a new flow gets its backend.
 *
 * A backend set is immutable, and its ID is a digest of its contents. The agent writes the new set
 * beside the old one, switches with one store of the frontend, and deletes the old set after an RCU
 * grace period. It replaces source ranges in the same way. Flows and affinity entries store a
 * backend's address, never its position in a set.
 *
 * Writer: the agent. It updates the change counter (cilia_change) when it adds or removes a
 * frontend, or removes a backend. Readers: the programs, on the first packet of a flow and after
 * such a change. Lifetime: pinned. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum frontend_scope {
	FRONTEND_SCOPE_INTERNAL = 0, /* for pods and the node */
	FRONTEND_SCOPE_EXTERNAL = 1, /* for packets from an uplink */
	FRONTEND_SCOPE_REDIRECT = 2, /* replaces an internal frontend; see lib/lb/redirect.h */
	FRONTEND_SCOPE_HANDOVER = 3, /* for connections that another node has accepted */
};

/* Each LoadBalancer IP or external IP also has an entry with port 0 and protocol 0. */
struct frontend_key {
	struct address address; /* 0.0.0.0 or :: for a NodePort or HostPort */
	__be16 port;
	__u8 protocol;
	__u8 is_external; /* enum frontend_scope */
};

enum frontend_flag {
	FRONTEND_LOCAL = 0x01,   /* uses only backends on this node */
	FRONTEND_REJECTS = 0x02, /* without a backend, reply with a RST or an ICMP error */
	FRONTEND_DSR = 0x04,
	FRONTEND_DENIES_RANGES = 0x08, /* the source ranges are a deny list */
	FRONTEND_HOST_PORT = 0x10,     /* a port of this node only, not of every node */
	FRONTEND_LEAST_LOADED = 0x20,
	FRONTEND_HAS_REDIRECT = 0x40,  /* also has an entry with FRONTEND_SCOPE_REDIRECT */
	FRONTEND_ONLY_REDIRECT = 0x80, /* a redirected address that belongs to no service */
};

struct frontend {
	__u32 service; /* service ID */
	__u32 maglev;  /* size of the set's Maglev table; 0: none */
	__u64 set;
	__u64 ranges; /* ID of the source ranges; 0: every source is allowed */
	__u32 affinity_seconds;
	__u16 count; /* number of slots in the backend set */
	__u16 flags; /* enum frontend_flag */
};

struct slot_key {
	__u32 service;
	__u32 index;
	__u64 set;
};

/* One backend of a set, with its column of the alias table for weighted random selection (Walker,
 * 1977). */
struct slot {
	struct address address;
	__be16 port;
	__u16 weight;
	__u16 yields; /* chance, in 1/65536, that a draw of this slot goes to slot `alias` */
	__u16 alias;
};

/* Maglev table positions per map entry. With its key and the kernel's header, an entry fills 1
 * KiB. */
#define MAGLEV_PAGE 448

struct maglev_page {
	__u8 slots[MAGLEV_PAGE * sizeof(__u16)]; /* slot indexes, in host byte order */
};

struct backend {
	__u32 service;
	struct address address;
	__be16 port;
	__u8 protocol;
	__u8 pad;
};

enum backend_flag {
	BACKEND_IN_CLUSTER_SET = 1, /* gets new flows of frontends without FRONTEND_LOCAL */
	BACKEND_IN_LOCAL_SET = 2,   /* gets new flows of frontends with FRONTEND_LOCAL */
	BACKEND_KEEPS_FLOWS = 4,    /* its existing flows may continue */
	BACKEND_IS_REMOTE = 8, /* in a remote cluster, whose nodes lack this cluster's frontends */
	BACKEND_IN_REDIRECT_SET = 16, /* gets new flows of a local redirect policy */
	/* Its flows move with their next packet, but its connected sockets stay open, so that they
	 * still get the replies that they wait for. */
	BACKEND_SHEDS_FLOWS = 32,
	/* The pod with this address is not redirected at the frontend with this port. */
	BACKEND_SKIPS_REDIRECT = 64,
};

struct source_range_key {
	__u32 prefixlen; /* 96 for `service` and `ranges`, plus the address's prefix length */
	__u32 service;
	__u64 ranges;
	struct address address;
};

_Static_assert(sizeof(struct frontend_key) == 20, "frontend_key");
_Static_assert(sizeof(struct frontend) == 32, "frontend");
_Static_assert(sizeof(struct slot) == 24, "slot");
_Static_assert(sizeof(struct backend) == 24, "backend");

/* A service has an entry for each frontend, and one with port 0 for each of its addresses. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 262144);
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
	__type(key, struct slot_key); /* `index` is the page number */
	__type(value, struct maglev_page);
} cilia_maglev SEC(".maps");

/* All backends, whatever their state. */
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
	/* The prefix's family, 4 or 6, so that ::/0 does not match IPv4 addresses. */
	__type(value, __u32);
} cilia_source_ranges SEC(".maps");
