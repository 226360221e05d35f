/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Frames between a pod's node and an egress gateway (docs/internals/egress-gateway.md).
 *
 * They use the VXLAN device in every routing mode, with struct egress_header as the inner Ethernet
 * header. A pod can write such a header too, so a frame counts only with the tunnel key 254.
 * That is no valid identity, so a node without the feature drops the frame.
 *
 * A frame for the node itself is redirected to the ingress of the VXLAN device, without a key. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

enum egress_wire {
	EGRESS_WIRE_VNI = 254,
	EGRESS_WIRE_ETHERTYPE = 0x88b5, /* of frames without an IP packet; IEEE 802, local use */
	EGRESS_WIRE_SYNC_ETHERTYPE = 0x88b6,
	EGRESS_WIRE_LOCAL_INDEX = 0xc11f, /* tc_index of a frame that a node sends to itself */
	EGRESS_WIRE_MAGIC = 0x02656772,   /* 02, then "egr" in ASCII */
};

enum egress_frame {
	EGRESS_FRAME_NONE = 0,
	EGRESS_FRAME_DATA = 1,   /* to a gateway: a pod's IP packet, unchanged */
	EGRESS_FRAME_REPLY = 2,  /* from a gateway: an IP packet for the pod's address and port */
	EGRESS_FRAME_PROBE = 3,  /* to a gateway: struct egress_probe */
	EGRESS_FRAME_ANSWER = 4, /* from a gateway that can serve the group: the completed probe */
	EGRESS_FRAME_COPY = 5,   /* between gateways: a NAT mapping */
	EGRESS_FRAME_SYNC = 6,   /* between the agents of gateways: a page of mappings */
	EGRESS_FRAME_REFERRAL = 7, /* between gateways: an untranslated reply */
	/* From a gateway to itself: a packet for the uplink whose index is in `group`. */
	EGRESS_FRAME_TRANSLATED = 8,
};

/* The two MAC addresses of a frame. Its EtherType follows. */
struct egress_header {
	__be32 magic;
	__u8 kind; /* enum egress_frame */
	__u8 pad[3];
	__be32 group;
};

struct egress_probe {
	__u8 cookie[8]; /* the sender's; returned unchanged */
	__u8 node[4];   /* the sender's name for the gateway; returned unchanged */
	/* In an answer, the group's addresses on this gateway; all zero: it cannot serve the
	 * family. */
	__u8 ipv4[4];
	__u8 ipv6[16];
};

_Static_assert(sizeof(struct egress_header) == 2 * ETH_ALEN, "egress_header");

/* Return the header of a frame that claims to be an egress frame, or NULL. Only egress_sender()
 * shows that the claim is true. */
static __always_inline const struct egress_header *egress_header_of(const struct __sk_buff *ctx)
{
	const struct egress_header *header = (void *)(long)ctx->data;

	if ((void *)(header + 1) > (void *)(long)ctx->data_end ||
	    header->magic != bpf_htonl(EGRESS_WIRE_MAGIC))
		return NULL;
	return header;
}
