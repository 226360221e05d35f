/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Encapsulation by the VXLAN device: the sender's identity travels as the tunnel's key. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"

#define TUNNEL_TTL 64

/* Index of tc by which a packet tells the VXLAN device's egress that it has its key: to ask for
 * that costs a call. One that says so falsely is dropped by the device. */
#define KEYED_INDEX 0xc11a

/* Keys go whole, as Linux 6.1 has them: of any other size the kernel makes a copy. */
_Static_assert(sizeof(struct bpf_tunnel_key) == 44, "bpf_tunnel_key");

/* Have the VXLAN device send a packet to a node; returns 0 or a verdict. It leaves from the address
 * that the stack chooses: while a node moves from one address to another, others know the former.
 */
static __always_inline int set_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	struct bpf_tunnel_key key = {
	    .tunnel_id = identity,
	    .remote_ipv4 = bpf_ntohl(node),
	    .tunnel_ttl = TUNNEL_TTL,
	};

	return bpf_skb_set_tunnel_key(ctx, &key, sizeof(key), BPF_F_ZERO_CSUM_TX) ? -DROP_NO_OVERLAY
										  : 0;
}

/* Send a packet that fits to a node through the tunnel; returns a verdict. */
static __always_inline int send_by_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	if (!overlay_ifindex || set_tunnel(ctx, identity, node))
		return -DROP_NO_OVERLAY;
	ctx->tc_index = KEYED_INDEX;
	return bpf_redirect(overlay_ifindex, 0);
}
