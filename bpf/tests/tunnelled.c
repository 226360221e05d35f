// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with extra programs for bench.encryption. They give a packet the metadata that it
 * has on the VXLAN device, which BPF_PROG_TEST_RUN cannot supply. */
#include "cilia.c"

const volatile __u32 sender_identity = 0;
const volatile __u32 sender_node = 0; /* host byte order */

/* Run to_overlay on a packet that from_pod has redirected. */
SEC("tc")
__attribute__((flatten)) int keyed_to_overlay(struct __sk_buff *ctx)
{
	ctx->tc_index = KEYED_INDEX;
	return to_overlay(ctx);
}

/* Run from_overlay on a packet of the sender. Repeated runs reuse the packet, so only the first run
 * sets the metadata. */
SEC("tc")
__attribute__((flatten)) int keyed_from_overlay(struct __sk_buff *ctx)
{
	if (unlikely(!ctx->priority)) {
		struct bpf_tunnel_key key = {
		    .tunnel_id = sender_identity,
		    .local_ipv4 = sender_node,
		};

		if (bpf_skb_set_tunnel_key(ctx, &key, sizeof(key), 0))
			return TC_ACT_SHOT;
		ctx->tc_index = encrypts ? DECRYPTED_INDEX : 0;
		ctx->priority = 1;
	}
	return from_overlay(ctx);
}
