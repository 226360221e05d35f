/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The check at the socket lookup, for packets that host_ingress has not evaluated: those from a
 * device without the programs, and datagrams that netfilter has translated (lib/host/foreign.h).
 *
 * The kernel also looks up sockets for GRO and ICMP errors, so this code stores no flow. Behind the
 * VXLAN device, GRO passes a part of the tunnel key as the device's index. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/host_proxy.h"
#include "lib/host/evaluate.h"
#include "lib/host/foreign.h"
#include "lib/lookup/encrypted.h"

#define HOST_FOR_LOOKUP DNS_FOR_PROXY /* the proxy runs no program of host.c */

/* Indexes of the devices whose packets pass host_ingress, except those of pods. The agent writes it
 * after it has attached the programs. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u32);
} cilia_host_devices SEC(".maps");

/* The context is volatile because the verifier allows only direct 32-bit loads of addresses. */
static __always_inline void read_lookup(const volatile struct bpf_sk_lookup *ctx,
					struct packet *packet)
{
	__be32 source = ctx->remote_ip4, destination = ctx->local_ip4;

#pragma unroll
	for (int i = 0; i < 4; i++) {
		words_of(&packet->source)[i] = ctx->remote_ip6[i];
		words_of(&packet->destination)[i] = ctx->local_ip6[i];
	}
	packet->family = ctx->family == AF_INET ? 4 : 6;
	if (packet->family == 4) {
		map_ipv4(&packet->source, source);
		map_ipv4(&packet->destination, destination);
	}
	packet->source_port = ctx->remote_port;
	packet->destination_port = bpf_htons(ctx->local_port);
	packet->protocol = ctx->protocol;
	packet->hook = HOOK_FROM_UPLINK;
}

/* Return true if a lookup is for a packet that policy must still evaluate. A connection within the
 * host appears to arrive on the device that has its destination address. */
__noinline bool is_unevaluated(struct host_context *host, __u32 ifindex, __u32 has_programs)
{
	const struct nat_key *key;

	if (!host)
		return false;
	key = &host->key;
	if (is_local(&key->local)) /* GRO, for a pod */
		return false;
	if ((has_programs || is_local_at(&key->remote, ifindex)) &&
	    (key->protocol != IPPROTO_UDP || !is_foreign_sender(&key->remote, FOREIGN_SECONDS)))
		return false;
	if (!has_programs && (is_same_address(&key->remote, &key->local) ||
			      is_loopback(&key->remote) || is_own_address(&key->remote)))
		return false;
	return !load_host_flow(host) || host->flow.reason || host->flow.ifindex != ifindex ||
	       !is_seen_within(&host->flow, FOREIGN_SECONDS);
}

/* Locate the peer of a lookup, as identify_peer() does for a packet. */
__noinline int identify_sender(struct host_context *host, __u32 ifindex)
{
	const struct host_flow *sender;

	if (!host)
		return 0;
	begin_host_flow(host, HOST_FLOW_PLAIN);
	sender = find_foreign(&host->key.remote, FOREIGN_SECONDS);
	if (sender && ifindex == overlay_ifindex)
		host->flow.claimed = sender->claimed;
	locate_flow_peer(host);
	if (is_misplaced(ifindex, &host->decision.peer))
		treat_as_forged(host);
	return 0;
}

/* Count a denied or audited lookup, and emit its event. The packet's length is unknown. */
__noinline int report_lookup(struct host_context *host, __u32 ifindex, __u32 reason)
{
	struct event *event;
	__u64 flags;

	count(reason ?: AUDITED, HOOK_FROM_UPLINK, 0);
	if (!host || !take_event_budget(HOST_DNS_IFINDEX, HOOK_FROM_UPLINK))
		return 0;
	describe_host_decision(&host->decision, &host->info, false);
	flags = wake_flags(&cilia_events, sizeof(*event));
	event = reserve_event(HOOK_FROM_UPLINK);
	if (!event)
		return 0;
	event->kind = reason ? EVENT_DROP : EVENT_VERDICT;
	event->reason = reason;
	event->length = 0;
	event->ifindex = ifindex;
	fill_packet(event, &host->packet);
	fill_event_info(event, &host->info);
	submit_event(event, flags);
	return 0;
}

/* Return true if a lookup is known to be for a delivery to the host, and not for GRO. */
__noinline bool is_delivery(const struct nat_key *key)
{
	const struct host_context *latest = host_context(DNS_FOR_PACKETS);

	if (!key || !latest)
		return false;
	return key->protocol == IPPROTO_TCP ||
	       ((is_own_address(&key->local) || is_loopback(&key->local)) &&
		is_same_address(&latest->key.remote, &key->remote) && take_foreign_packet());
}

static __always_inline bool is_for_tunnel(const volatile struct bpf_sk_lookup *ctx)
{
	__u16 port = ctx->local_port;

	return ctx->protocol == IPPROTO_UDP && ctx->family == AF_INET &&
	       ((overlay_ifindex && port == tunnel_port) || is_wireguard_port(bpf_htons(port)));
}

/* Return true if a lookup may find its socket. */
static __always_inline bool admits_lookup(const volatile struct bpf_sk_lookup *ctx)
{
	const struct dns_context *shared = dns_context(DNS_FOR_PACKETS);
	__u32 ifindex = ctx->ingress_ifindex, has_programs;
	struct host_context *host;
	const __u32 *device;
	int verdict;

	if (ifindex <= LOOPBACK_IFINDEX || is_for_tunnel(ctx) || !shared || shared->seeks_socket)
		return true;
	device = bpf_map_lookup_elem(&cilia_host_devices, &ifindex);
	has_programs = device ? *device : 0;
	if (has_programs && ctx->protocol == IPPROTO_TCP) /* host_egress evaluates the SYN-ACK */
		return true;
	host = begin_host_context(HOST_FOR_LOOKUP);
	if (!host)
		return false;
	read_lookup(ctx, &host->packet);
	host_key_of(&host->packet, false, &host->key);
	if (!is_unevaluated(host, ifindex, has_programs))
		return true;
	identify_sender(host, ifindex);
	verdict = lookup_plain_rules(host, read_host_slots(NULL));
	if ((verdict || host->decision.result.audited) && is_delivery(&host->key))
		report_lookup(host, ifindex, -verdict);
	return !verdict;
}
