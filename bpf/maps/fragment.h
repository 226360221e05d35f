/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fragment tracking: the ports of fragmented packets, which only the first fragment carries.
 *
 * Each sender has a group of slots (a "room" in the names below) that holds its latest packets. A
 * flood from one sender therefore does not evict the packets of another. Local pods are assigned to
 * groups by endpoint ID. Senders behind tunnels and on the underlay are assigned by address.
 *
 * Writers and readers: the programs. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

/* Kinds of sender; each kind has its own groups. A pod uses two groups: one at its veth and, for
 * packets that leave the node, one at the uplink. */
enum fragment_sender {
	SENDER_POD,
	SENDER_POD_AT_UPLINK,
	SENDER_TUNNEL,
	SENDER_UNDERLAY,
	FRAGMENT_SENDERS,
};

enum fragment_limit {
	FRAGMENT_SLOTS = 16,  /* fragmented packets in flight per sender; a power of two */
	FRAGMENT_ROOMS = 512, /* groups per kind, indexed by endpoint ID or address modulo this */
	FRAGMENTS = FRAGMENT_SENDERS * FRAGMENT_ROOMS * FRAGMENT_SLOTS,
};

/* A packet whose first fragment was allowed; all zero: an unused slot.
 *
 * A CPU that reads a slot while another CPU writes it may get the ports of the other packet. That
 * is safe, because the fragment is evaluated with those ports, and both packets were allowed. */
struct fragment {
	struct address source;
	struct address destination;
	__be32 id;      /* fragment ID; IPv4 uses the upper two bytes */
	__u32 ifindex;  /* arrival device, so that a pod cannot forge another pod's fragments */
	__be16 port[2]; /* as in struct packet */
	/* Payload length of the first fragment. No later fragment may overlap it (RFC 5722). */
	__u16 bytes;
	__u8 protocol;
	__u8 icmp_type;
};

_Static_assert(sizeof(struct fragment) == 48, "fragment");

/* The slots of all groups. The index is group * FRAGMENT_SLOTS + position. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FRAGMENTS);
	__type(key, __u32);
	__type(value, struct fragment);
} cilia_fragments SEC(".maps");

/* Number of packets that each group has recorded. The next packet takes the position of this number
 * modulo FRAGMENT_SLOTS, and so replaces the oldest packet. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FRAGMENTS / FRAGMENT_SLOTS);
	__type(key, __u32);
	__type(value, __u32);
} cilia_fragment_turns SEC(".maps");
