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

/* Port of a flow among 65,536, as Linux gives them out towards one destination: ascending by even
 * steps of chance, here 2 to 14, and from the beginning again to those that were left out. */
static __always_inline __u16 ascending_port(__u32 flow)
{
	__u32 place = flow % 8192, round = flow / 8192 % 8;

	return place * 8 + ((place * 0x9e3779b1 >> 30) + round) % 4 * 2 + round / 4;
}

/* Likewise in no order that a processor would see. */
static __always_inline __be16 scattered_port(__u32 flow)
{
	__u16 port = flow * 40503;

	return port ^ port >> 7;
}

/* Make a plain packet of IPv4 one of another flow, as its pod sent it. More flows than a port has
 * values: they go to two ports of the server, the next one after 65,536. */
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

SEC("tc")
__attribute__((flatten)) int first_from_pod(struct __sk_buff *ctx)
{
	__u32 flow = take_next();

	take_for(ctx, flow, bpf_htons(ascending_port(flow)));
	return from_pod(ctx);
}

/* Likewise from scattered ports. */
SEC("tc")
__attribute__((flatten)) int scattered_from_pod(struct __sk_buff *ctx)
{
	__u32 flow = take_next();

	take_for(ctx, flow, scattered_port(flow));
	return from_pod(ctx);
}

SEC("tc")
__attribute__((flatten)) int random_from_pod(struct __sk_buff *ctx)
{
	take_for_any(ctx);
	return from_pod(ctx);
}

/* The minimal program likewise. */
SEC("tc")
int random_minimal(struct __sk_buff *ctx)
{
	struct ends ends;

	take_for_any(ctx);
	return read_ends(ctx, &ends) ? forward_between(&ends) : TC_ACT_SHOT;
}
