/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* External flows: flows of clients that reach a service through an uplink
 * (docs/guides/external.md).
 *
 * Each flow is stored under a number, and two keys lead to that number. In both keys, `remote` is
 * the end beyond the uplink:
 *
 *   mode (`way`)   outer key: remote, local   inner key: remote, local
 *   LOCAL          client, frontend           client, backend
 *   SNAT           client, frontend           backend, this node
 *   DSR            client, frontend           (backend, client)
 *   REMOTE_SNAT    (client, frontend)         entry node, backend
 *
 * Keys in parentheses are not inserted, because no packet arrives with them. The entry node is the
 * node at which the client's packets enter the cluster.
 *
 * Writers: the programs at the uplinks and the overlay. The agent removes expired flows. Lifetime:
 * pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/nat.h"

enum way {
	WAY_LOCAL = 1, /* local backend; replies go straight to the client */
	WAY_SNAT = 2,  /* remote backend; replies return through this node */
	WAY_DSR = 3,   /* remote backend, whose node has the flow as WAY_LOCAL */
	WAY_GUEST = 4, /* local backend; the entry node has the flow as WAY_SNAT */
	/* The programs use this standard name. `cilia map get` prints the name above. */
	WAY_REMOTE_SNAT = WAY_GUEST,
};

/* Bits of external_flow.state. */
enum external_state {
	/* The backend has replied. A DSR flow sees no replies; it gets this bit when the client
	 * sends a further packet other than a SYN. */
	EXTERNAL_ANSWERED = 0x01,
	EXTERNAL_PROVEN = 0x02, /* the client acknowledged the backend's sequence number */
	EXTERNAL_RESET = 0x04,  /* a RST was seen, and no packet since */
	EXTERNAL_CLIENT_ENDED = 0x08,
	EXTERNAL_BACKEND_ENDED = 0x10,
	EXTERNAL_RELAYED = 0x20,   /* DSR: a packet was sent to the backend */
	EXTERNAL_TENTATIVE = 0x40, /* its SYN may be stray; see lib/nodeport/replaced.h */
	EXTERNAL_FROM_NODE = 0x80, /* another node itself is the client of a HostPort */
	EXTERNAL_ENDED = EXTERNAL_CLIENT_ENDED | EXTERNAL_BACKEND_ENDED,
};

/* Cached result of a lookup in the kernel's routing and neighbour tables. */
struct hop {
	__u32 checked; /* time of the lookup; see lib/base/clock.h */
	__u32 ifindex; /* 0: there is no route */
	__u8 macs[12]; /* destination and source MAC address, as in an Ethernet header */
	__u16 mtu;
	__u8 is_resolved; /* `macs` is valid */
	__u8 pad;
};

struct external_flow {
	struct nat_key outer;
	struct nat_key inner;
	struct hop to_backend; /* to the backend, or to its node if the flow is tunnelled */
	struct hop to_client;
	__u32 number;
	__u32 service;
	__u32 stamp; /* change counter (cilia_change) at which the backend was last found valid */
	__u32 last_seen;
	/* TCP: sequence number of the backend's latest segment. Until the entry node has seen one,
	 * it is that of the client's SYN. */
	__u32 sequence;
	__u32 acknowledged; /* TCP: acknowledgement number of the backend's latest segment */
	__be32 tunnel;      /* with an overlay: underlay address of the other node */
	__u8 way;           /* forwarding mode: enum way */
	__u8 state;         /* enum external_state */
	__u8 is_to_pod;     /* the backend is a pod whose node can read LB options */
	__u8 is_load;       /* the flow is counted in cilia_loads */
};

_Static_assert(sizeof(struct external_flow) == 160, "external_flow");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536); /* `external_flows` in lib/base/config.h */
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct external_flow);
} cilia_external SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct nat_key); /* is_reply is 0 */
	__type(value, __u32);
} cilia_external_keys SEC(".maps");

/* Clock hand: the position of the CLOCK eviction scan, which gives new flows their numbers. It is 0
 * until the first external flow is created. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} cilia_external_hand SEC(".maps");
