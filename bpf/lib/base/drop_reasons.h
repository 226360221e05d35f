/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Drop reasons, and verdicts, which carry them.
 *
 * Verdict: an int that is a TC action, or the negative of a drop reason. Whatever in lib/ may
 * refuse a packet returns one; where there is no action to choose yet (parsing, locating), success
 * is 0. Verdicts reach one of two exits: drop() in lib/trace/drop.h, or forwarded() in
 * lib/emit/next_hop.h. Only entry points return TC_ACT_UNSPEC, which is negative, too.
 */
#pragma once

/* The numbers are Cilium's (its bpf/lib/base/drop_reasons.h), so that its tools can name them. */
enum drop_reason {
	DROP_INVALID_MAC = 130,    /* not the MAC address of the pod that sent it */
	DROP_INVALID_SOURCE = 132, /* not the address of the pod that sent it */
	DROP_POLICY_DENIED = 133,  /* no rule allows it */
	DROP_INVALID_PACKET = 134, /* ends before its headers do, or they contradict each other */
	DROP_CT_INVALID = 135,     /* reply to what was never sent */
	DROP_UNKNOWN_L3 = 139,     /* neither IP nor ARP */
	DROP_MISSING_STAGE =
	    140,               /* needs a stage that the program lacks (Cilium: missed tail call) */
	DROP_UNKNOWN_L4 = 142, /* no protocol of this family of addresses */
	DROP_UNKNOWN_ICMP_TYPE = 144, /* neither a question, an answer nor an error */
	DROP_NO_TUNNEL_KEY = 147,     /* came by the overlay without an identity */
	DROP_UNKNOWN_TARGET = 150,    /* solicits another neighbour than the gateway */
	DROP_NO_ENDPOINT = 152,       /* destination should live here and doesn't */
	DROP_CT_CREATE = 155,         /* no room for the flow */
	DROP_INVALID_EXTENSION = 156, /* extension headers of IPv6 that are too many, too long or
					 not allowed there; or the sender chooses the way */
	DROP_FRAGMENT = 157,          /* fragments are not supported */
	DROP_NO_BACKEND = 158,   /* its service has none, or the one that its flow had is gone */
	DROP_NO_OVERLAY = 160,   /* destination lives behind a tunnel, and there is no device */
	DROP_TOO_BIG = 161,      /* longer than the tunnel takes; the sender was told */
	DROP_NAT_NO_PORT = 167,  /* all ports to the destination are in use */
	DROP_NAT_PROTOCOL = 168, /* answers would not tell whose they are */
	DROP_ENCAP_PROHIBITED =
	    170, /* a pod sends to the tunnel's port, or a node a packet in another */
	DROP_INVALID_IDENTITY =
	    171, /* came by the overlay with an identity that its source can't have */
	DROP_UNKNOWN_SENDER =
	    172, /* came by the overlay from a node that doesn't have its source */
	DROP_FRAGMENT_UNKNOWN = 175, /* its first fragment wasn't seen */
	DROP_SOURCE_RANGE = 177,     /* its service doesn't admit its source */
	DROP_DENIED_BY_RULE = 181,   /* a rule denies it */
	DROP_TTL_EXCEEDED = 196,     /* to be relayed for a service, and has no hop left */
	DROP_POLICY_NOT_READY = 203, /* the policy of a local endpoint is not realised yet */
	/* ours alone */
	DROP_CT_MIDWAY =
	    240, /* TCP of no known flow without SYN, and not both ends may begin one */
	DROP_CT_REUSED = 241,        /* its flow's entry became another's while it was read */
	DROP_INVALID_FRAGMENT = 242, /* a first fragment without its whole header, another that
					reaches over it, or of a length that none has */
	DROP_INVALID_ADDRESS = 243,  /* an IPv6 packet with an address of IPv4 */
	DROP_OWN_SOURCE = 244, /* came from outside with an address of this node as its source */
	DROP_MARTIAN = 245,  /* from or to what no single host is: loopback, multicast, broadcast */
	DROP_CT_QUOTA = 246, /* an endpoint holds its share of the tables of flows */
	DROP_INVALID_OFFLOAD =
	    247,           /* asks for a checksum, or for cutting, that its headers don't fit */
	DROP_BARRED = 248, /* from or to an address that the node keeps from all pods */
	DROP_NO_FRONTEND = 249, /* to a service's public address, and none of its ports */
	DROP_NAT_QUOTA = 250,   /* the pod has as many mappings in use as it may */
	DROP_NAT_NO_ROOM = 251, /* the map of mappings is full, and none of the pod's own is idle */
	DROP_NO_REMOTE_NODE = 252,   /* from or to another cluster's pod whose node isn't known */
	DROP_UNKNOWN_NEXT_HOP = 253, /* the next hop is of a kind that the program cannot use */
};
