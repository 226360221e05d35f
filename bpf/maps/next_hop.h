/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Next hop: where the packets of one direction of a flow go.
 *
 * The policy stage chooses the next hop on a flow's first packet and stores it in the conntrack
 * entry. lib/emit/next_hop.h sends packets to it. The forward stage itself handles NEXT_HOP_PROXY
 * and NEXT_HOP_RESET. */
#pragma once

#include <linux/types.h>

enum next_hop_kind {
	NEXT_HOP_UNKNOWN = 0, /* entry of a release that stored no kind */
	NEXT_HOP_HOST = 1,    /* this host's stack */
	NEXT_HOP_POD = 2,     /* a local pod: `ifindex`, `mac` and `is_queued` */
	NEXT_HOP_TUNNEL = 3,  /* another node, through VXLAN: `tunnel` */
	NEXT_HOP_ROUTE = 4,   /* the device that the host's routes select for each packet */
	NEXT_HOP_PROXY = 5,   /* Envoy; from the initiator, `mac` starts with the listener ID */
	NEXT_HOP_RESET = 6,   /* only a RST passes; other segments are answered with one */
	NEXT_HOP_EGRESS = 7,  /* the egress gateway `tunnel`; `mac` starts with the group ID */
	NEXT_HOP_KINDS = 8,
};

struct next_hop {
	__u32 ifindex;  /* host end of the pod's veth pair */
	__be32 tunnel;  /* underlay address of the other node */
	__u8 mac[6];    /* the pod's MAC address */
	__u8 is_queued; /* the pod is rate-limited; see ENDPOINT_QUEUED */
	__u8 kind;      /* enum next_hop_kind */
} __attribute__((aligned(8)));

_Static_assert(sizeof(struct next_hop) == 16, "next_hop");
