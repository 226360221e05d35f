// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with programs that take a packet for one of another flow, for bench.datapath: for
 * the first of a flow of its own, or for one of 100,000 flows in random order, which no cache
 * holds. */
#include "cilia.c"

#include "minimal.h"

#define FLOWS 100000

__u32 next_flow = 0;

/* MAC address of pod A in the tests: a run that is repeated finds the packet as it was delivered,
 * with the gateway's. */
const __u8 sender_mac[6] __attribute__((aligned(4))) = {0x02, 0xaa, 0, 0, 0, 0x01};

/* Make a plain packet of IPv4 one of another flow, as its pod sent it. More flows than a port has
 * values: they go to two ports of the server, an even one and the next. */
static __always_inline void take_for(struct __sk_buff *ctx, __u32 flow)
{
	struct ethhdr *ethernet = frame_bytes(ctx, plain_offset(4) + L4_PORTS_BYTES);
	__be16 *port = (void *)ethernet + plain_offset(4);

	if (!ethernet)
		return;
	copy_mac(ethernet->h_source, sender_mac);
	port[0] = flow;
	port[1] = (port[1] & ~bpf_htons(1)) | bpf_htons(flow >> 16);
}

SEC("tc")
__attribute__((flatten)) int first_from_pod(struct __sk_buff *ctx)
{
	take_for(ctx, next_flow);
	next_flow = next_flow + 1 < FLOWS ? next_flow + 1 : 0;
	return from_pod(ctx);
}

SEC("tc")
__attribute__((flatten)) int random_from_pod(struct __sk_buff *ctx)
{
	take_for(ctx, bpf_get_prandom_u32() % FLOWS);
	return from_pod(ctx);
}

/* The minimal program likewise. */
SEC("tc")
int random_minimal(struct __sk_buff *ctx)
{
	struct ends ends;

	take_for(ctx, bpf_get_prandom_u32() % FLOWS);
	return read_ends(ctx, &ends) ? forward_between(&ends) : TC_ACT_SHOT;
}
