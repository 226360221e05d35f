/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS events and counters. Writers: the programs. Reader: the agent.
 *
 * Each pod has a separate event budget for DNS, so lookups do not hide its other flows. The agent
 * is woken as for cilia_events, and must poll for smaller amounts. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/event.h"

/* What became of a DNS message. Also the index of cilia_dns_metrics. */
enum dns_outcome {
	DNS_OUTCOME_QUERY = 0,          /* a query was forwarded */
	DNS_OUTCOME_AUDITED = 1,        /* a denied query was forwarded by audit mode */
	DNS_OUTCOME_DENIED = 2,         /* a query got NXDOMAIN or REFUSED */
	DNS_OUTCOME_ANSWER = 3,         /* an answer was delivered */
	DNS_OUTCOME_MALFORMED = 4,      /* not a DNS message with one question; has no event */
	DNS_OUTCOME_UNSOLICITED = 5,    /* an answer without a query; has no event */
	DNS_OUTCOME_TOO_LONG = 6,       /* an answer was too long to learn from, or fragmented */
	DNS_OUTCOME_NO_ROOM = 7,        /* a query or an answer's addresses could not be stored */
	DNS_OUTCOME_NO_PROXY = 8,       /* a TCP segment found no proxy; has no event */
	DNS_OUTCOME_LOST_EVENT = 9,     /* only a counter: the ring buffer was full */
	DNS_OUTCOME_LIMITED_EVENT = 10, /* only a counter: the event budget was spent */
	DNS_OUTCOME_EVICTED = 11,       /* only a counter: a trusted cache lost a valid record */
	DNS_OUTCOME_KINDS = 16,
};

struct dns_event {
	/* The packet. `kind` is EVENT_DROP if the message was not passed on as it was, else
	 * EVENT_TRACE. `is_reply` marks an answer. `cookie` is the policy that allowed a query. */
	struct event event;
	__u32 latency_us; /* UDP answer: time since its query; TCP: as the proxy reported */
	__u16 bytes;      /* valid bytes of `message`, which may end within a record */
	__u8 outcome;     /* enum dns_outcome */
	__u8 has_rule;    /* a DNS rule covers the server and port */
	__u8 message[528];
};

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 20);
} cilia_dns_events SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, DNS_OUTCOME_KINDS);
	__type(key, __u32);
	__type(value, __u64);
} cilia_dns_metrics SEC(".maps");
