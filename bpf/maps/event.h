/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Events: the verdict on each new flow, each drop, and periodic traces of established flows.
 *
 * Writers: the programs. If the ring buffer is full, the event is counted as LOST_EVENT in
 * cilia_metrics.
 *
 * Reader: the agent. A wake-up is expensive for the sending CPU, so the agent is woken only by the
 * first event in an empty ring, and once per 64 KiB of pending events. It must poll in between. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/metrics.h"

enum event_kind {
	EVENT_VERDICT = 1, /* first packet of a flow, or a flow that was re-evaluated */
	EVENT_DROP = 2,
	EVENT_TRACE = 3, /* established flow: TCP opens or closes, or `trace_ticks` passed */
};

/* How one side's policy decided, in one byte. */
enum match_bits {
	MATCH_SHAPE = 0x1f,   /* enum policy_shape of the deciding entry, or MATCH_NO_RULE */
	MATCH_NO_RULE = 0x1e, /* the default deny */
	MATCH_PEER = 0x20,    /* the entry is for the peer, not for the wildcard */
	MATCH_AUDITED = 0x40,
	MATCH_EVALUATED = 0x80,
};

/* How the packet travels, in one byte. */
enum hop_bits {
	HOP_KIND = 0x3f,      /* enum next_hop_kind of a forwarded packet */
	HOP_DIRECT = 0x40,    /* the client's node reported that the flow is not to a Service */
	HOP_ENCRYPTED = 0x80, /* the packet arrived through WireGuard, or leaves through it */
};

/* New members go at the end. The ring outlives an upgrade, and the agent reads the members that an
 * older event lacks as 0. */
struct event {
	__u64 time_ns;  /* CLOCK_MONOTONIC */
	__u8 kind;      /* enum event_kind */
	__u8 reason;    /* enum drop_reason; 0 in a verdict event */
	__u8 direction; /* enum policy_direction of the deciding policy */
	__u8 audited;   /* policy denied the packet, but audit mode let it pass */
	__u8 family;    /* 4 or 6 */
	__u8 protocol;
	__u8 tcp_flags;
	__u8 hook;    /* enum hook */
	__u32 length; /* packet length in bytes, including the Ethernet header */
	__u32 ifindex;
	__u32 identity[2]; /* source, destination */
	__u16 endpoint[2]; /* endpoint IDs of source and destination; 0: not local */
	__be16 port[2];    /* ICMP, ICMPv6: {0, type} */
	__u32 cookie;      /* cookie of the deciding policy; 0: none */
	struct address source;
	struct address destination;
	__u8 is_reply; /* not sent by the flow's initiator */
	/* Type of an ICMP error, or 0 if the packet is not an error. The event of an error shows
	 * the flow of the quoted packet. */
	__u8 icmp_error;
	/* 0: not a service flow. In a service flow, the responder shown is the backend. */
	__be16 frontend_port;
	struct address frontend;
	/* Cookie of the egress verdict, also if ingress decided after it. With NEXT_HOP_EGRESS,
	 * that is `cookie`, and this is egress_path_id(). */
	__u32 egress_cookie;
	__u8 match[2]; /* enum match_bits by enum policy_direction; 0: not evaluated */
	__u8 next_hop; /* enum hop_bits */
	__u8 icmp_code;
};

_Static_assert(sizeof(struct event) == 104, "event");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 22);
} cilia_events SEC(".maps");

/* Number of devices with separate event budgets. A device uses its ifindex modulo this number. */
#define EVENT_LINKS 4095

/* The budgets that follow those of the devices. */
enum shared_budget {
	SHARED_BUDGET_ERROR_COPIES = EVENT_LINKS * HOOKS, /* see lib/pipeline/error_copy.h */
	SHARED_BUDGET_NODE = (EVENT_LINKS + 1) * HOOKS,
};

/* Token bucket that limits the rate of events; see lib/trace/budget.h. */
struct event_budget {
	__u32 refilled; /* time of the latest refill; see lib/base/clock.h */
	__u32 credit;   /* each event costs `ticks_per_second` */
};

/* Event budgets. The index is ifindex % EVENT_LINKS * HOOKS + hook, or an enum shared_budget.
 *
 * Writers: the programs. Lifetime: pinned, but losing the contents is harmless. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, SHARED_BUDGET_NODE + 1);
	__type(key, __u32);
	__type(value, struct event_budget);
} cilia_event_budgets SEC(".maps");
