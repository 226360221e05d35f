/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack: what was decided about each flow, and where its packets go.
 *
 * One entry a flow (and a front, if it is a pod's to a service: lib/lb/pair.h), under a key that
 * both directions share: the end that is lower in memory order of {address, port} is end 0. A
 * packet of an established flow costs one lookup here, the check that `generation` still is the sum
 * that it was, and a redirect. Counters are plain adds: two CPUs that carry one direction of one
 * flow at the same time may lose a count, never a verdict.
 *
 * Each family has a table (maps/table.h).
 *
 * Writers: the programs; the agent removes what has expired. Lifetime: pinned; outlives the agent.
 */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/next_hop.h"
#include "maps/table.h"

enum tcp_flag {
	TCP_FIN = 0x01,
	TCP_SYN = 0x02,
	TCP_RST = 0x04,
	TCP_ACK = 0x10,
};

struct ct4_key {
	__be32 address[2];
	__be16
	    port[2]; /* echo: the identifier (of 0, 65535) at the end that asked, 0 at the other */
	__u8 protocol;
	__u8 pad[3];
};

struct ct6_key {
	struct address address[2];
	__be16 port[2];
	__u8 protocol;
	__u8 pad[3];
};

/* Counters, next hop and TCP state of one direction of a flow. */
struct ct_side {
	__u64 packets;
	__u64 bytes;
	__u32 source_ifindex; /* device on which packets must arrive; 0: host stack or an uplink */
	__u32 traced;         /* time of the latest trace event; see lib/base/clock.h */
	NEXT_HOP_MEMBERS;     /* a struct next_hop; use the accessors in lib/ct/next_hop.h */
	__u8 tcp_flags;       /* all flags seen so far, ORed */
	__u32 acknowledged;   /* TCP: latest acknowledgement number */
	__u32 fin;            /* TCP: sequence number of the latest FIN */
};

/* State of a flow; bits. */
enum ct_state {
	CT_DENIED = 0x01,  /* decided to drop, for `reason`: it keeps its initiator */
	CT_MIDWAY = 0x02,  /* TCP that was first seen without SYN: either end may have begun */
	CT_RESET = 0x04,   /* by a RST that the other end accepts, and nothing came since */
	CT_ENDING = 0x08,  /* a FIN was seen that the other end hasn't proven yet */
	CT_ENDED_0 = 0x10, /* end 0 has sent its last, as the other end acknowledged */
	CT_ENDED_1 = 0x20,
	CT_ENDED = CT_ENDED_0 | CT_ENDED_1,
	CT_CARE = CT_DENIED | CT_RESET | CT_ENDING, /* its packets are looked at more closely */
};

/* Role of an entry in a flow from a pod to a service, which has two entries (lib/lb/pair.h). */
enum ct_role {
	CT_SERVICE = 0x01,   /* service entry: client and frontend, before DNAT */
	CT_BACKEND = 0x02,   /* backend entry: client and backend, after DNAT */
	CT_MOVED = 0x04,     /* the client's port is translated too */
	CT_HAIRPIN = 0x08,   /* the backend is the client, and sees the gateway as the source */
	CT_LOADED = 0x10,    /* the flow is counted in cilia_loads */
	CT_DISPLACED = 0x80, /* a direct flow whose key a backend entry had taken; the bit is also
				set in the protocol of its service entry's key */
	/* Aliases that cilia.abi exports. */
	CT_FRONT = CT_SERVICE,
	CT_BACK = CT_BACKEND,
	CT_ASIDE = CT_DISPLACED,
};

/* Key of the other entry of a flow to a service, as far as it differs. */
struct ct_twin {
	struct address address; /* responder's: a front has the backend, a back the frontend */
	__be16 port;
	__be16 client_port;
};

struct ct_entry {
	__u32 generation;     /* see cilia_addresses; with the tag of its key, tag_of() */
	__u32 stamp;          /* see cilia_change; likewise. Both come first, see store_in() */
	__u16 policy_slot[2]; /* slot of each end; 0 where it isn't local */
	__u32 bucket[2];      /* each end's address's in cilia_addresses */
	__u32 identity[2];    /* each end's */
	__u32 last_seen;      /* time of its latest packet; see lib/base/clock.h */
	__u32 cookie;         /* denied: of the policy that decided; 0: none */
	__u16 endpoint;       /* id of the endpoint that it is charged to, see maps/quota.h */
	__u8 initiator;       /* end that sent the first packet */
	__u8 state;           /* enum ct_state */
	__u8 reason;          /* denied: enum drop_reason */
	__u8 direction;       /* denied: enum policy_direction, the side that decided */
	__u8 is_outgoing;     /* charged as what that one began */
	__u8 role;            /* enum ct_role; 0: of no service */
	__u32 born;           /* number of the agent's sweep in which it was created */
	__u16 owner[2];       /* number of the pod of each end; 0: not known, or no pod */
	__u32 started;        /* time of its first packet, as last_seen counts; 0: not known */
	struct ct_side side[2];
	struct ct_twin twin;
	__u32 service; /* id, while it is CT_LOADED */
};

_Static_assert(sizeof(struct ct4_key) == 16, "ct4_key");
_Static_assert(sizeof(struct ct6_key) == 40, "ct6_key");
_Static_assert(sizeof(struct ct_side) == 48, "ct_side");
_Static_assert(sizeof(struct ct_entry) == 176, "ct_entry");

/* Copies of the headers of the indexes, which the loader sets: they cost no lookup. */
const volatile struct table_header cilia_ct4_header = {};
const volatile struct table_header cilia_ct6_header = {};

struct ct4_slot {
	struct ct4_key key;
	struct ct_entry entry;
};

struct ct6_slot {
	struct ct6_key key;
	struct ct_entry entry;
};

/* Mappable, so that they begin with a line of the cache. The loader sizes each index by its slots.
 */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct ct4_slot);
} cilia_ct4 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct table_line);
} cilia_ct4_index SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct ct6_slot);
} cilia_ct6 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct table_line);
} cilia_ct6_index SEC(".maps");
