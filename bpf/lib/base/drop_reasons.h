/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Drop reasons, and the verdicts that carry them.
 *
 * A verdict is an int: either a TC action or a negated drop reason. Every function in lib/ that can
 * refuse a packet returns a verdict. Functions that choose no action, such as parsers and address
 * lookups, return 0 on success. A verdict ends in one of two exits: drop() or forwarded(), both in
 * lib/trace/drop.h.
 *
 * TC_ACT_UNSPEC is negative too, so it is never a verdict. It is used only as the final TC action:
 * an entry point returns it, or a stage passes it to done(). */
#pragma once

/* Numbers below 240 match Cilium's (bpf/lib/drop_reasons.h in its repository), so that Cilium's
 * tools can name them. */
enum drop_reason {
	DROP_INVALID_MAC = 130,       /* the source MAC address is not the sending pod's */
	DROP_INVALID_SOURCE = 132,    /* the source IP address does not belong to the sender */
	DROP_POLICY_DENIED = 133,     /* no policy rule allows the packet */
	DROP_INVALID_PACKET = 134,    /* the headers are truncated or inconsistent */
	DROP_CT_INVALID = 135,        /* a reply or ICMP error that matches no flow */
	DROP_UNKNOWN_L3 = 139,        /* neither IP nor ARP */
	DROP_MISSING_STAGE = 140,     /* the program lacks a stage (Cilium: missed tail call) */
	DROP_UNKNOWN_L4 = 142,        /* the protocol is not valid in this address family */
	DROP_UNKNOWN_ICMP_TYPE = 144, /* not an ICMP request, reply or error */
	DROP_NO_TUNNEL_KEY = 147,     /* arrived from the overlay without an identity */
	DROP_UNKNOWN_TARGET = 150,    /* ARP or NDP for a neighbour other than the gateway */
	DROP_NO_ENDPOINT = 152,       /* the destination should be local, but is not */
	DROP_CT_CREATE = 155,         /* the flow's entry could not be stored */
	/* IPv6 extension headers are too many, too long or misplaced, or the packet is
	 * source-routed. */
	DROP_INVALID_EXTENSION = 156,
	DROP_FRAGMENT = 157,     /* fragment tracking is off, or this packet must be whole */
	DROP_NO_BACKEND = 158,   /* the service has no backend, or the flow's is gone */
	DROP_NO_OVERLAY = 160,   /* the destination needs a tunnel, but there is no device */
	DROP_TOO_BIG = 161,      /* exceeds an MTU; the sender usually gets an ICMP error */
	DROP_NAT_NO_PORT = 167,  /* all NAT ports to the destination are in use */
	DROP_NAT_PROTOCOL = 168, /* replies of this protocol cannot be mapped to a pod */
	/* A pod sent a packet to the VXLAN port, or an IP tunnel packet to a node. Also used for a
	 * packet with an LB option that must not leave the node. */
	DROP_ENCAP_PROHIBITED = 170,
	DROP_INVALID_IDENTITY = 171,  /* the tunnel key's identity is invalid for the source */
	DROP_UNKNOWN_SENDER = 172,    /* tunnelled by a node that does not own the source address */
	DROP_FRAGMENT_UNKNOWN = 175,  /* the first fragment was not seen */
	DROP_SOURCE_RANGE = 177,      /* the service's source ranges exclude the client */
	DROP_DENIED_BY_RULE = 181,    /* a deny rule matches */
	DROP_AUTH_REQUIRED = 189,     /* policy requires authentication, and the peer has none */
	DROP_NO_EGRESS_GATEWAY = 194, /* an egress policy applies, and no gateway works */
	DROP_UNENCRYPTED = 195,       /* the packet or its reply would be in clear text */
	DROP_TTL_EXCEEDED = 196,      /* the TTL is too low to relay the packet to a backend */
	DROP_POLICY_NOT_READY = 203,  /* a local endpoint's policy is not enforced yet */
	DROP_NO_EGRESS_IP = 204,      /* the egress gateway has no usable address or route */

	/* The remaining reasons exist only in Cilia. */

	/* The client or the pod has used up its share of Envoy, or a request exceeds Envoy's
	 * limits. */
	DROP_PROXY_LIMIT = 237,
	/* Envoy is giving the open connection its new rules. TCP sends the segment again. */
	DROP_PROXY_NOT_READY = 238,
	/* The remote pod's node has not confirmed the identity of a new or relabelled local pod. */
	DROP_PEER_NOT_READY = 239,
	/* Mid-stream TCP of an unknown flow, and policy does not allow both directions. */
	DROP_CT_MIDWAY = 240,
	DROP_CT_REUSED = 241, /* the entry was reused for another flow while it was read */
	/* A first fragment lacks part of its L4 header, a later fragment overlaps the first, or a
	 * fragment has an invalid length. */
	DROP_INVALID_FRAGMENT = 242,
	DROP_INVALID_ADDRESS = 243,  /* an IPv6 packet with an IPv4-mapped address */
	DROP_OWN_SOURCE = 244,       /* arrived from outside with this node's source address */
	DROP_MARTIAN = 245,          /* from or to a loopback, multicast or broadcast address */
	DROP_CT_QUOTA = 246,         /* the endpoint has reached its conntrack quota */
	DROP_INVALID_OFFLOAD = 247,  /* checksum or GSO request does not match the headers */
	DROP_BARRED = 248,           /* from or to an address that is blocked for all pods */
	DROP_NO_FRONTEND = 249,      /* to a service's address, but not to its ports */
	DROP_NAT_QUOTA = 250,        /* the pod has reached its quota of NAT mappings */
	DROP_NAT_NO_ROOM = 251,      /* cilia_nat is full, and the pod has no idle mapping */
	DROP_NO_REMOTE_NODE = 252,   /* from or to a pod with no node, or to a deleted node */
	DROP_UNKNOWN_NEXT_HOP = 253, /* the next hop is of a kind that the program cannot use */
	DROP_UNKNOWN_DEVICE = 254,   /* routed to a device that the agent has not seen yet */
	/* Reset, because the connection cannot follow a change of DNS, HTTP or TLS rules, or the
	 * node has no Envoy. */
	DROP_PROXY_RESET = 255,
};
