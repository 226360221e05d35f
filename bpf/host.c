// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The host firewall. It shares the maps and configuration variables of cilia.c, and is attached
 * only while a host policy selects the node. Its programs are nearer to the stack than those of
 * cilia.c, so they see the addresses that the stack sees. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* The shared headers also define functions that only cilia.c uses. */
#pragma clang diagnostic ignored "-Wunused-function"

#include "lib/emit/encap.h"
#include "lib/emit/l3_device.h"
#include "lib/host/delivery.h"
#include "lib/host/fast.h"
#include "lib/host/filter.h"

char _license[] SEC("license") = "Dual BSD/GPL";

/* Return true if a frame still has a VLAN tag in its data. After a tag for VLAN 0, the kernel
 * removes further such tags and delivers the packet without running the programs again. */
static __always_inline bool has_inner_tag(const struct __sk_buff *ctx)
{
	return ctx->protocol == bpf_htons(ETH_P_8021Q) || ctx->protocol == bpf_htons(ETH_P_8021AD);
}

/* Packets for the stack: TC ingress of each device, behind the program of cilia.c. A frame for a
 * VLAN or another MAC address is either discarded, or arrives again on an upper device. */
SEC("tc")
int host_ingress(struct __sk_buff *ctx)
{
	if (unlikely(ctx->mark == MARK_FOR_HOST)) {
		ctx->mark = 0;
		bpf_skb_change_type(ctx, PACKET_HOST);
		return TC_ACT_UNSPEC;
	}
	if (likely(is_ip(ctx)) ? arrives_fast(ctx) : !has_inner_tag(ctx))
		return TC_ACT_UNSPEC;
	if (is_for_vlan(ctx) || ctx->pkt_type == PACKET_LOOPBACK ||
	    (ctx->pkt_type == PACKET_OTHERHOST && !is_from_proxy(ctx)))
		return TC_ACT_UNSPEC;
	return filter_host_packet(ctx, false);
}

/* Packets that leave: TC egress of each device, before the program of cilia.c. A packet that has a
 * VLAN tag, or that cilia.c has redirected, has passed this program already or is a pod's. */
SEC("tc")
int host_egress(struct __sk_buff *ctx)
{
	if (ctx->tc_index == KEYED_INDEX || ctx->tc_index == STRIPPED_INDEX || !is_ip(ctx) ||
	    leaves_fast(ctx) || is_for_vlan(ctx))
		return TC_ACT_UNSPEC;
	return filter_host_packet(ctx, true);
}

/* TC ingress of a port of a bridge or bond. The kernel gives frames for 01:80:c2:00:00:0x to the
 * stack on the port itself, where host_ingress does not see them. IP never uses those addresses. */
SEC("tc")
int host_port(struct __sk_buff *ctx)
{
	const __be16 *mac = frame_bytes(ctx, ETH_HLEN);

	if (!mac || mac[0] != bpf_htons(0x0180) || mac[1] != bpf_htons(0xc200) ||
	    mac[2] & bpf_htons(0xfff0) || !(is_ip(ctx) || has_inner_tag(ctx)) ||
	    !read_host_slots(NULL))
		return TC_ACT_UNSPEC;
	count(DROP_MARTIAN, HOOK_FROM_UPLINK, ctx->len);
	return TC_ACT_SHOT;
}

/* Lookups of listeners and unconnected UDP sockets in the host's network namespace. The kernel
 * answers a denied packet as if the port were closed. */
SEC("sk_lookup")
int host_lookup(struct bpf_sk_lookup *ctx)
{
	return admits_lookup(ctx) ? SK_PASS : SK_DROP;
}

/* Make the flow of a struct host_query the current one; returns its slot, or -1. */
__noinline int read_host_query(struct __sk_buff *ctx, struct host_context *host)
{
	struct host_query query;

	if (!host || bpf_skb_load_bytes(ctx, 0, &query, sizeof(query)))
		return -1;
	host->key = (struct nat_key){
	    query.remote, query.local, query.remote_port, query.local_port, query.protocol, 0, {}};
	host->is_leaving = query.direction == POLICY_EGRESS;
	host->is_midway = true;
	if (!load_host_flow(host) || host->flow.direction != query.direction)
		begin_host_flow(host, HOST_FLOW_PLAIN);
	locate_flow_peer(host);
	return query.slot;
}

/* Return 0 if a version allows an open flow, or else the drop reason. This is attached nowhere. */
SEC("tc")
int host_verdict(struct __sk_buff *ctx)
{
	struct host_context *host = begin_host_context(DNS_FOR_AGENT);
	int slot = read_host_query(ctx, host);

	return !host || slot < 0 ? DROP_INVALID_PACKET
				 : -evaluate_host_flow(host, slot, DNS_FOR_AGENT);
}
