/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* External flows: those of clients that reach a service by an uplink (docs/services/external.md).
 *
 * A flow has a number, and is found by two keys, whose `remote` end is the one beyond the uplink:
 *
 *   way     outer: remote, local      inner: remote, local
 *   LOCAL   client, frontend          client, backend
 *   SNAT    client, frontend          backend, this node
 *   DSR     client, frontend          (backend, client)
 *   GUEST   (client, frontend)        entry node, backend
 *
 * No packet comes under those in parentheses, which aren't entered.
 *
 * Writers: the programs at uplinks and overlay; the agent removes what has expired. Lifetime:
 * pinned; outlives the agent.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/nat.h"

enum way {
	WAY_LOCAL = 1,               /* the backend is here, and answers leave for the client */
	WAY_SNAT = 2,                /* it is elsewhere, and answers come back here */
	WAY_DSR = 3,                 /* it is elsewhere, and there the flow is LOCAL */
	WAY_REMOTE_SNAT = 4,         /* it is here, and elsewhere the flow is SNAT */
	WAY_GUEST = WAY_REMOTE_SNAT, /* alias that cilia.abi exports */
};

/* State of an external flow; bits. */
enum external_state {
	EXTERNAL_ANSWERED = 0x01, /* DSR, which sees no answer: the client went on */
	EXTERNAL_PROVEN = 0x02,   /* the client has acknowledged a number that the backend chose */
	EXTERNAL_RESET = 0x04,    /* and nothing came since */
	EXTERNAL_CLIENT_ENDED = 0x08,
	EXTERNAL_BACKEND_ENDED = 0x10,
	EXTERNAL_RELAYED = 0x20, /* DSR: a packet has left for the backend */
	EXTERNAL_ENDED = EXTERNAL_CLIENT_ENDED | EXTERNAL_BACKEND_ENDED,
};

/* Next hop, as the kernel's routes and neighbours had it. */
struct hop {
	__u32 checked; /* see lib/base/clock.h */
	__u32 ifindex; /* 0: there is no route */
	__u8 macs[12]; /* as a frame begins */
	__u16 mtu;
	__u8 is_resolved; /* `macs` are known */
	__u8 pad;
};

struct external_flow {
	struct nat_key outer;
	struct nat_key inner;
	struct hop to_backend; /* or to the end of the tunnel */
	struct hop to_client;
	__u32 number;
	__u32 service;
	__u32 stamp; /* word of cilia_change at which the backend was found to keep its flows */
	__u32 last_seen;
	__u32 sequence;     /* TCP: of the backend's latest segment */
	__u32 acknowledged; /* likewise */
	__be32 tunnel;      /* the other node, under an overlay */
	__u8 way;           /* enum way */
	__u8 state;         /* enum external_state */
	__u8 is_to_pod;     /* the backend is a pod of another node, which reads notes */
	__u8 is_load;       /* it counts in cilia_loads */
};

_Static_assert(sizeof(struct external_flow) == 160, "external_flow");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536); /* external_flows of lib/base/config.h */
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

/* Hand of the clock by which new flows get their numbers; 0: there has never been one. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} cilia_external_hand SEC(".maps");
