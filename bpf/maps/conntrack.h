/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack tables: the verdict, next hops and counters of each flow.
 *
 * A flow has one entry. A flow from a pod to a service also has a service entry (lib/lb/pair.h).
 * Both directions share one key: the end whose {address, port} is lower in memory order is side 0,
 * and the other end is side 1. A packet of an established flow costs one lookup here, a check that
 * the verdict is still valid (see `stamp` and `generation`), and a redirect.
 *
 * Counters are not atomic. Two CPUs that process one direction of a flow at the same time may lose
 * a count, but never a verdict.
 *
 * IPv4 and IPv6 each have a table; maps/table.h describes the layout.
 *
 * Writers: the programs. The agent removes expired entries. Lifetime: pinned; outlives the
 * agent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/table.h"

enum tcp_flag {
	TCP_FIN = 0x01,
	TCP_SYN = 0x02,
	TCP_RST = 0x04,
	TCP_ACK = 0x10,
};

struct ct4_key {
	__be32 address[2];
	/* ICMP: the identifier at the end that sent the request, and the request's type at the
	 * other end. If the two are equal, the identifier is stored as 65535 (OTHER_IDENTIFIER). */
	__be16 port[2];
	__u8 protocol;
	__u8 pad[3];
};

struct ct6_key {
	struct address address[2];
	__be16 port[2];
	__u8 protocol;
	__u8 pad[3];
};

/* Counters, next hop and TCP state of one direction of a flow.
 *
 * The members marked "next hop" store one struct next_hop. Only lib/ct/next_hop.h accesses them.
 * They keep the offsets and names of format version 2, so that an upgrade needs no copy of the
 * table. */
struct ct_side {
	__u64 packets;
	__u64 bytes;
	__u32 source_ifindex; /* device on which packets must arrive; 0: host stack or an uplink */
	__u32 ifindex;        /* next hop */
	__be32 tunnel;        /* next hop */
	__u32 traced;         /* time of the latest trace event; see lib/base/clock.h */
	__u8 mac[6];          /* next hop */
	__u8 tcp_flags;       /* all flags seen so far, ORed */
	__u8 is_queued : 1;   /* next hop */
	__u8 kind : 7;        /* next hop */
	__u32 acknowledged;   /* TCP: latest acknowledgement number */
	/* TCP: sequence number of the latest FIN. UDP to a service: see lib/lb/reused_port.h. */
	__u32 fin;
};

/* Bits of ct_entry.state. */
enum ct_state {
	CT_DENIED = 0x01,  /* denied for `reason`; the entry stays, to keep the initiator */
	CT_MIDWAY = 0x02,  /* TCP first seen mid-stream: either end may be the initiator */
	CT_RESET = 0x04,   /* the latest segment was a RST that the other end would accept */
	CT_ENDING = 0x08,  /* a FIN was seen, but the other end's ACKs do not confirm it yet */
	CT_ENDED_0 = 0x10, /* side 0 sent a FIN, and the other end's ACKs confirm it */
	CT_ENDED_1 = 0x20,
	CT_DNS = 0x40,      /* packets pass the DNS stage */
	CT_UPSTREAM = 0x80, /* the DNS proxy opened the connection, with a pod's address */
	CT_ENDED = CT_ENDED_0 | CT_ENDED_1,
	CT_CARE = CT_DENIED | CT_RESET | CT_ENDING, /* packets need extra checks */
};

/* Role of an entry in a flow from a pod to a service, which has two entries (lib/lb/pair.h). */
enum ct_role {
	CT_FRONT = 0x01,   /* service entry: client and frontend, before DNAT */
	CT_BACK = 0x02,    /* backend entry: client and backend, after DNAT */
	CT_MOVED = 0x04,   /* the client's port is translated too */
	CT_HAIRPIN = 0x08, /* the backend is the client, and sees the gateway as the source */
	CT_LOADED = 0x10,  /* the flow is counted in cilia_loads */
	/* A direct flow whose key a backend entry had taken. The bit is also set in the protocol of
	 * its service entry's key. */
	CT_ASIDE = 0x80,
	/* The programs use these standard names. `cilia map get` prints the names above. */
	CT_SERVICE = CT_FRONT,
	CT_BACKEND = CT_BACK,
	CT_DISPLACED = CT_ASIDE,
};

/* What the client of a flow without a role has called (lib/trace/direct.h). */
enum ct_origin {
	CT_ORIGIN_NODE = 0x7ffffffe,   /* another node, by tunnel; see lib/policy/pod_to_node.h */
	CT_ORIGIN_DIRECT = 0x7fffffff, /* the client called no Service */
};

/* Tuple of the paired entry of a service flow, without the client address and the protocol. */
struct ct_twin {
	struct address address; /* service entry: the backend; backend entry: the frontend */
	__be16 port;
	__be16 client_port; /* the client's port in the paired entry */
};

struct ct_entry {
	/* Sum of the policy revisions and address counters that the verdict is based on (see
	 * cilia_addresses), XORed with the tag of the key (see tag_of()). */
	__u32 generation;
	/* Change counter (cilia_change) at which the verdict was last found valid, XORed with the
	 * tag of the key. `generation` and `stamp` must be the first members; see write_slot(). */
	__u32 stamp;
	__u16 policy_slot[2]; /* policy slot of each side; 0: not a local endpoint */
	__u32 bucket[2];      /* index of each side's address in cilia_addresses */
	__u32 identity[2];    /* security identity of each side */
	__u32 last_seen;      /* time of the latest packet; see lib/base/clock.h */
	__u32 cookie;         /* if denied: cookie of the deciding policy; 0: none */
	__u16 endpoint;       /* ID of the endpoint whose quota it uses; see maps/quota.h */
	__u8 initiator;       /* side that sent the first packet */
	__u8 state;           /* enum ct_state */
	__u8 reason;          /* if denied: enum drop_reason */
	__u8 direction;       /* if denied: enum policy_direction of the deciding policy */
	__u8 is_outgoing;     /* it uses the endpoint's outbound quota, not the inbound one */
	__u8 role;            /* enum ct_role; 0: not a service flow */
	__u32 born;           /* number of the agent's sweep during which it was created */
	/* Endpoint generation of each side, which differs between successive pods with the same
	 * address. For a local pod it is the endpoint ID. 0: unknown, or not a pod. */
	__u16 owner[2];
	/* Time of the first packet; 0: unknown. In a service entry it is the time of the latest
	 * refresh from the backend entry; see is_service_entry_fresh(). */
	__u32 started;
	struct ct_side side[2];
	/* Service flows: tuple of the paired entry. Other flows have a struct flow_name in place of
	 * its address (lib/policy/decision.h). */
	struct ct_twin twin;
	__u32 service; /* service ID while CT_LOADED is set; without a role, 0 or enum ct_origin */
};

_Static_assert(sizeof(struct ct4_key) == 16, "ct4_key");
_Static_assert(sizeof(struct ct6_key) == 40, "ct6_key");
_Static_assert(sizeof(struct ct_side) == 48, "ct_side");
_Static_assert(sizeof(struct ct_entry) == 176, "ct_entry");

/* Copies of the index headers, set by the loader. Reading them costs no map lookup. */
const volatile struct table_header cilia_ct4_header = {};
const volatile struct table_header cilia_ct6_header = {};

/* Tells the loader that the programs have both hashes of maps/table.h. */
const volatile bool has_table_hash_v3 = true;

struct ct4_slot {
	struct ct4_key key;
	struct ct_entry entry;
};

struct ct6_slot {
	struct ct6_key key;
	struct ct_entry entry;
};

/* These arrays are BPF_F_MMAPABLE so that they start on a cache line boundary. The loader sizes
 * each index to match the number of slots. */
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
