/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Local endpoints, by address.
 *
 * Writers: the agent, when an endpoint is created, changes its identity or is deleted; from_pod,
 * when a pod's MAC address changes. Readers: every program, on the first packet of a flow, to check
 * the source address (anti-spoofing) and to find the destination's device. Lifetime: pinned;
 * outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

struct endpoint_key {
	struct address address;
};

enum endpoint_flag {
	ENDPOINT_AUDIT = 1,  /* audit mode: denied packets are reported and forwarded */
	ENDPOINT_QUEUED = 2, /* rate-limited: packets to it pass the qdisc of its veth's host end */
	ENDPOINT_PROXY_ARP = 4, /* its ARP requests are answered for every address */
	/* 8 is reserved for LOCATION_ROUTER. */
	/* Not 0: from_pod has replaced `mac`, and the bits say in which second. */
	ENDPOINT_MAC_LEARNT = 0xf0,
};

struct endpoint {
	__u32 ifindex;     /* host end of the veth pair */
	__u32 identity;    /* security identity */
	__u16 id;          /* endpoint ID, unique on this node; 0: the health endpoint */
	__u16 policy_slot; /* index into cilia_policy_slots; 0: no policy yet, so deny */
	__u8 mac[6];       /* MAC address of the pod's end of the veth pair */
	__u8 flags;        /* enum endpoint_flag */
	__u8 pad;
};

_Static_assert(sizeof(struct endpoint) == 20, "endpoint");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct endpoint_key);
	__type(value, struct endpoint);
} cilia_endpoints SEC(".maps");
