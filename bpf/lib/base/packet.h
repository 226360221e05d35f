/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* A parsed packet: the header fields that determine its verdict, and their offsets. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

#define IPPROTO_ICMP6 58 /* linux/icmpv6.h needs a C library */
#define DNS_PORT      53

struct packet {
	struct address source __attribute__((aligned(8)));
	struct address destination;
	/* For ICMP, the port of the end that sent the request is the identifier, and the port of
	 * the other end is the request's type. Both ports are 0 if the protocol has none. */
	__be16 source_port;
	__be16 destination_port;
	__u16 offset; /* offset of the L4 header in the frame */
	__u16 quoted; /* offset of the L4 header that an ICMP error quotes; 0: none */
	__u8 family;  /* 4 or 6; 0: parsing stopped before the family was known */
	__u8 protocol;
	__u8 tcp_flags;
	__u8 icmp_type;
	__u8 is_known; /* the flow has a conntrack entry */
	/* The packet is an ICMP error. The addresses and ports are then those of a reply to the
	 * quoted packet. */
	__u8 is_error;
	__u8 hook;     /* enum hook */
	__u8 fragment; /* enum fragment_kind */
	__be32 fragment_id;
	__u32 identity;      /* from the overlay: the sender's identity, from the tunnel key */
	__be32 tunnel;       /* from the overlay: underlay address of the sending node */
	__be32 sequence;     /* TCP: sequence number */
	__be32 acknowledged; /* TCP: acknowledgement number, if the ACK flag is set */
	__u8 icmp_code;
	__u8 is_from_envoy; /* Envoy sent it with a pod's address; see MARK_ENVOY */
	__u8 is_forwarded;  /* a host's stack forwarded it; see lib/policy/forwarded.h */
	__u8 is_direct;     /* its client called no Service; see lib/trace/direct.h */
	/* Frontend of a service flow. `source` and `destination` are then the client and the
	 * backend. */
	struct address frontend;
	__be16 frontend_port; /* 0: not a service flow */
	__be16 client_port;   /* if `translation` is set: the client's port before translation */
	/* enum ct_role of the conntrack entry that the frame's headers match: CT_SERVICE towards
	 * the backend, CT_BACKEND from it. 0: the frame is forwarded without translation. */
	__u32 translation;
};

enum fragment_kind {
	FRAGMENT_NONE = 0,
	FRAGMENT_FIRST = 1, /* carries the ports */
	FRAGMENT_LATER = 2,
};

static __always_inline bool is_icmp(const struct packet *packet)
{
	return packet->protocol == IPPROTO_ICMP || packet->protocol == IPPROTO_ICMP6;
}

static __always_inline void swap_ends(struct packet *packet)
{
	struct address address = packet->source;
	__be16 port = packet->source_port;

	packet->source = packet->destination;
	packet->source_port = packet->destination_port;
	packet->destination = address;
	packet->destination_port = port;
}
