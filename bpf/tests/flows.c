// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with extra programs for bench.datapath, which rewrite the packet's ports before
 * each run. The packet becomes either the first packet of a new flow, or a packet of one of 100,000
 * flows in random order, which do not fit into the CPU's caches. */
#include "cilia.c"

#include "minimal.h"

#define FLOWS 100000

__u32 next_flow = 0;

/* MAC address of pod A in the tests. It must be restored, because a repeated run gets the packet as
 * the previous run delivered it, with the gateway's address as the source. */
const __u8 sender_mac[6] __attribute__((aligned(4))) = {0x02, 0xaa, 0, 0, 0, 0x01};

/* Return the source port of one of 65,536 flows, in the order in which Linux assigns ports towards
 * one destination. The ports ascend in random even steps, here of 2 to 14. Later rounds start from
 * the beginning and use the ports that were skipped. */
static __always_inline __u16 ascending_port(__u32 flow)
{
	__u32 place = flow % 8192, round = flow / 8192 % 8;

	return place * 8 + ((place * 0x9e3779b1 >> 30) + round) % 4 * 2 + round / 4;
}

/* Return the source port of one of 65,536 flows, in an order that a CPU cannot predict. */
static __always_inline __be16 scattered_port(__u32 flow)
{
	__u16 port = flow * 40503;

	return port ^ port >> 7;
}

/* Rewrite an IPv4 packet without options into a packet of flow number `flow`, as its pod would send
 * it. There are more flows than source ports, so the flows from 65,536 on go to a second port of
 * the server. */
static __always_inline void take_for(struct __sk_buff *ctx, __u32 flow, __be16 own_port)
{
	struct ethhdr *ethernet = frame_bytes(ctx, min_l4_offset(4) + L4_PORTS_BYTES);
	__be16 *port = (void *)ethernet + min_l4_offset(4);

	if (!ethernet)
		return;
	copy_mac(ethernet->h_source, sender_mac);
	port[0] = own_port;
	port[1] = (port[1] & ~bpf_htons(1)) | bpf_htons(flow >> 16);
}

static __always_inline __u32 take_next(void)
{
	__u32 flow = next_flow;

	next_flow = flow + 1 < FLOWS ? flow + 1 : 0;
	return flow;
}

static __always_inline void take_for_any(struct __sk_buff *ctx)
{
	__u32 flow = bpf_get_prandom_u32() % FLOWS;

	take_for(ctx, flow, scattered_port(flow));
}

/* Run from_pod on the first packet of a new flow, with ascending source ports. */
SEC("tc")
__attribute__((flatten)) int first_from_pod(struct __sk_buff *ctx)
{
	__u32 flow = take_next();

	take_for(ctx, flow, bpf_htons(ascending_port(flow)));
	return from_pod(ctx);
}

/* Run from_pod on the first packet of a new flow, with scattered source ports. */
SEC("tc")
__attribute__((flatten)) int scattered_from_pod(struct __sk_buff *ctx)
{
	__u32 flow = take_next();

	take_for(ctx, flow, scattered_port(flow));
	return from_pod(ctx);
}

/* Run from_pod on a packet of a random flow. */
SEC("tc")
__attribute__((flatten)) int random_from_pod(struct __sk_buff *ctx)
{
	take_for_any(ctx);
	return from_pod(ctx);
}

/* Run the minimal program on a packet of a random flow. */
SEC("tc")
int random_minimal(struct __sk_buff *ctx)
{
	struct ends ends;

	take_for_any(ctx);
	return read_ends(ctx, &ends) ? forward_between(&ends) : TC_ACT_SHOT;
}
