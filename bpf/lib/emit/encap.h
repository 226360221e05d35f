/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Encapsulation through the VXLAN device. The tunnel key (the VNI) carries the source's
 * identity. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/lookup/cilium.h"

#define TUNNEL_TTL 64

/* Value of tc_index that marks a packet whose tunnel key is set. It saves to_overlay the helper
 * call that reads the key. The VXLAN device drops a packet that has this value but no key. */
#define KEYED_INDEX 0xc11a

/* Tunnel keys are passed with the full size that they have in Linux 6.1, because the kernel copies
 * a key of any other size. */
_Static_assert(sizeof(struct bpf_tunnel_key) == 44, "bpf_tunnel_key");

/* Set the tunnel key that makes the VXLAN device send a packet to `node`; returns 0 or a verdict.
 * The kernel's stack chooses the outer source address. This matters while a node changes its
 * address, because other nodes still know it by the old one. */
static __always_inline int set_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	struct bpf_tunnel_key key = {
	    .tunnel_id = tunnel_key_for(identity, node),
	    .remote_ipv4 = bpf_ntohl(node),
	    .tunnel_ttl = TUNNEL_TTL,
	};

	return bpf_skb_set_tunnel_key(ctx, &key, sizeof(key), BPF_F_ZERO_CSUM_TX) ? -DROP_NO_OVERLAY
										  : 0;
}

/* Send a packet to a node through the tunnel; returns a verdict. The caller checks the MTU. */
static __always_inline int send_by_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	if (!overlay_ifindex || set_tunnel(ctx, identity, node))
		return -DROP_NO_OVERLAY;
	ctx->tc_index = KEYED_INDEX;
	return bpf_redirect(overlay_ifindex, 0);
}
