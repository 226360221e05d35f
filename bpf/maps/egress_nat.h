/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Keys and values of an egress gateway's maps. Only gateway nodes have the maps, so they are
 * defined in lib/egress_nat/maps.h. Times are seconds of egress_now(). */
#pragma once

#include <linux/types.h>

#include "maps/address.h"
#include "maps/nat.h"

enum egress_nat_limit {
	EGRESS_NAT_LIMIT_PEERS = 7,
	EGRESS_NAT_LIMIT_BATCH = 64, /* keys in one run of egress_sweep */
};

/* How a group's packets of one IP family leave. */
struct egress_exit {
	struct address address; /* all zero: none */
	__u32 ifindex;          /* an uplink */
	__u8 is_bound;          /* prefer the routes through that uplink */
	__u8 is_ready;          /* it has carrier, and the peers' mappings have been fetched */
	__u8 has_ipsec;         /* cilia_egress_ipsec has entries for the address */
	__u8 pad[1];
};

/* Packets that an outbound IPsec policy of the host covers. */
struct egress_ipsec_key {
	__u32 prefixlen; /* 128 for the source, plus those of the destination */
	struct address source;
	struct address destination;
};

/* A gateway group that this node serves. */
struct egress_nat_group {
	struct egress_exit ipv4;
	struct egress_exit ipv6;
	__u8 peers[4 * EGRESS_NAT_LIMIT_PEERS]; /* nodes that share the addresses, then zeros */
	__u16 first_port;
	__u16 ports;
	/* The part of those ports that this node tries first. No peer has the same. */
	__u16 first_own_port;
	__u16 own_ports;
};

enum egress_nat_state {
	EGRESS_NAT_STATE_OPEN = 1, /* the pod has completed the TCP handshake */
	EGRESS_NAT_STATE_POD_FIN = 2,
	EGRESS_NAT_STATE_SERVER_FIN = 4,
	EGRESS_NAT_STATE_RESET = 8,
};

struct egress_mapping {
	struct address pod;
	__be32 node; /* the pod's */
	__u32 group;
	__u32 seen;
	__u32 copied;        /* when the peers last got or sent a copy */
	__be32 acknowledged; /* the pod's latest acknowledgement number; 0: unknown */
	__be16 pod_port;
	__u8 state;       /* enum egress_nat_state */
	__u8 is_reserved; /* the address is the node's, so the port has an entry in cilia_nat */
};

/* The agent's settings `timeouts.*`, and the size of cilia_egress_ports. */
struct egress_nat_limits {
	__u32 tcp_seconds;
	__u32 tcp_ample_seconds;
	__u32 syn_seconds;
	__u32 closing_seconds;
	__u32 other_seconds;
	__u32 crowded_seconds;
	__u32 mappings;
};

/* Packets to one destination for which no port was free. */
struct egress_shortage {
	__u32 group;
	__u32 seen;
	__u32 drops;
};

/* Agents send mappings to each other, so this layout must not change. */
_Static_assert(sizeof(struct egress_mapping) == 40, "egress_mapping");
