// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Baseline for bench.datapath between two nodes. These programs use the same hooks and tunnel as
 * the data plane, but know only one pod and one peer node. They have no conntrack, policy, counters
 * or events. */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

/* The shared headers define more functions than these programs use. */
#pragma clang diagnostic ignored "-Wunused-function"

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/emit/encap.h"
#include "lib/parse/cursor.h"
#include "maps/identity.h"

char _license[] SEC("license") = "Dual BSD/GPL";

const volatile __be32 peer_node = 0;
const volatile __u32 pod_ifindex = 0;
const volatile __u8 pod_mac[6] __attribute__((aligned(4))) = {};

SEC("tc")
int from_pod(struct __sk_buff *ctx)
{
	return send_by_tunnel(ctx, IDENTITY_ALLOCATED, peer_node);
}

SEC("tc")
int from_overlay(struct __sk_buff *ctx)
{
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	if (!ethernet)
		return TC_ACT_SHOT;
	copy_mac(ethernet->h_dest, (const __u8 *)pod_mac);
	return bpf_redirect_peer(pod_ifindex, 0);
}

/* The program for all other hooks. */
SEC("tc")
int pass(struct __sk_buff *ctx)
{
	(void)ctx;
	return TC_ACT_OK;
}
