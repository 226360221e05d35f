/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Packet and byte counters, by outcome and hook. The reader sums them over all CPUs.
 *
 * Writers: the programs. Readers: the agent's metrics, and `cilia map get`. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

enum hook {
	HOOK_FROM_POD = 0,
	HOOK_TO_POD = 1,
	HOOK_FROM_OVERLAY = 2,
	HOOK_TO_OVERLAY = 3,
	HOOK_FROM_UPLINK = 4,
	HOOK_TO_UPLINK = 5,
	HOOK_XDP = 6, /* counts the packets that it relays, and emits no events */
	HOOKS = 8,
};

/* Outcomes other than a drop. They share one number space with enum drop_reason. */
enum outcome {
	FORWARDED = 0,
	LOST_EVENT = 1,        /* counts events, not packets: the ring buffer was full */
	LIMITED_EVENT = 2,     /* counts events, not packets: the event budget was spent */
	AUDITED = 3,           /* denied, but passed by audit mode; also counted as FORWARDED */
	AUTOCONFIGURATION = 4, /* an IPv6 start-up message, which has no receiver on the link */
};

struct metric {
	__u64 packets;
	__u64 bytes;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	/* The index is outcome * HOOKS + hook. The outcome is an enum outcome or enum
	 * drop_reason. */
	__uint(max_entries, 256 * HOOKS);
	__type(key, __u32);
	__type(value, struct metric);
} cilia_metrics SEC(".maps");
