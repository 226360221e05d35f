/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Sending and receiving the frames of lib/base/egress_wire.h. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/egress_wire.h"
#include "lib/base/mark.h"
#include "lib/emit/encap.h"
#include "lib/parse/cursor.h"

/* Send a frame to `node`, which may be this node; returns a verdict. The caller checks the MTU. */
static __always_inline int send_egress_frame(struct __sk_buff *ctx, __u32 kind, __u32 group,
					     __be32 node)
{
	struct egress_header *header = frame_bytes(ctx, sizeof(*header));

	if (!header)
		return -DROP_INVALID_PACKET;
	*header = (struct egress_header){bpf_htonl(EGRESS_WIRE_MAGIC), kind, {}, bpf_htonl(group)};
	if (node != node_ipv4 || !overlay_ifindex)
		return send_by_tunnel(ctx, EGRESS_WIRE_VNI, node);
	ctx->tc_index = EGRESS_WIRE_LOCAL_INDEX;
	return bpf_redirect(overlay_ifindex, BPF_F_INGRESS);
}

/* Return the underlay address that an egress frame came from, which is `node_ipv4` for this node.
 * Returns 0 for any other frame, and for one that strict encryption refuses. The uplinks then drop
 * VXLAN packets, so one with the node's own address came through the loopback device. */
static __always_inline __be32 egress_sender(struct __sk_buff *ctx)
{
	struct bpf_tunnel_key key = {};
	__be32 node;

	if (bpf_skb_get_tunnel_key(ctx, &key, sizeof(key), 0))
		return ctx->tc_index == EGRESS_WIRE_LOCAL_INDEX ? node_ipv4 : 0;
	node = bpf_htonl(key.remote_ipv4);
	if (key.tunnel_id != EGRESS_WIRE_VNI ||
	    (is_strict && !is_decrypted(ctx) && node != node_ipv4))
		return 0;
	return node;
}
