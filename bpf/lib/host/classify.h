/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* First half of the general path: it passes the packets to which no policy applies, and finds the
 * flow of all others. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/emit/pmtu.h"
#include "lib/host/evaluate.h"
#include "lib/host/fast.h"
#include "lib/host/parse.h"
#include "lib/host/proxy.h"
#include "lib/host/sockets.h"

/* A result that is neither a TC action nor a drop reason: the packet's flow must be evaluated. */
#define HOST_EVALUATE 0x100

struct host_fragment_key {
	struct address source;
	struct address destination;
	__be32 id;
};

/* Packets whose first fragment the host was allowed to send. The value is the time. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, struct host_fragment_key);
	__type(value, __u32);
} cilia_host_fragments SEC(".maps");

/* Record an allowed first fragment that leaves, or check a later one; returns 0 or a verdict. */
__noinline int track_host_fragment(const struct host_context *host)
{
	struct host_fragment_key key;
	__u32 now = coarse_now();
	const __u32 *sent;

	if (!host)
		return -DROP_FRAGMENT_UNKNOWN;
	key = (struct host_fragment_key){host->packet.source, host->packet.destination,
					 host->packet.fragment_id};
	if (host->packet.fragment == FRAGMENT_FIRST)
		return bpf_map_update_elem(&cilia_host_fragments, &key, &now, BPF_ANY)
			   ? -DROP_CT_CREATE
			   : 0;
	sent = bpf_map_lookup_elem(&cilia_host_fragments, &key);
	return sent && now - *sent < ticks_per_second ? 0 : -DROP_FRAGMENT_UNKNOWN;
}

/* Return true if an ICMP error is about a packet that has passed. The host sends errors only about
 * such packets. A TCP connection that netfilter masquerades may have no entry, and needs path MTU
 * discovery; the kernel checks the quoted sequence number. */
__noinline bool is_related_error(struct __sk_buff *ctx, struct host_context *host)
{
	const struct packet *error;
	struct packet *quoted;

	if (!host)
		return false;
	error = &host->packet;
	quoted = &host->quoted;
	__builtin_memset(quoted, 0, sizeof(*quoted));
	quoted->offset = error->offset + sizeof(struct icmp_echo);
	if (parse_host_packet(ctx, quoted, true) < 0 ||
	    !is_same_address(&quoted->source, &error->destination))
		return false;
	if (host->is_leaving)
		return true;
	host_key_of(quoted, true, &host->key);
	if (load_host_flow(host))
		return !host->flow.reason;
	if (is_tunnel_frame(ctx, &host->key, true) ||
	    socket_of(ctx, &host->key) == SOCKET_CONNECTED)
		return true;
	return quoted->protocol == IPPROTO_TCP &&
	       (error->family == 6 ? error->icmp_type == ICMP6_PACKET_TOO_BIG
				   : error->icmp_type == ICMP_DEST_UNREACH &&
					 error->icmp_code == ICMP_FRAGMENTATION);
}

/* Record a forwarded packet that leaves with the host's address, so that its replies pass. */
__noinline int track_forwarded(struct __sk_buff *ctx, struct host_context *host)
{
	const struct packet *packet;

	if (!host)
		return 0;
	packet = &host->packet;
	if (packet->fragment == FRAGMENT_LATER || is_icmp_reply(packet) ||
	    (packet->protocol == IPPROTO_TCP && !is_syn(packet)) ||
	    !is_own_address(&packet->source))
		return 0;
	if (!load_host_flow(host) || is_syn(packet))
		begin_host_flow(host, HOST_FLOW_FORWARDED);
	if (host->flow.kind == HOST_FLOW_FORWARDED &&
	    (!host->is_known || host->now - host->flow.seen >= ticks_per_second))
		store_host_flow(host);
	return cache_host_flow(ctx, host, HOST_PATH_FORWARDED, host->now + ticks_per_second);
}

/* Return true if a packet continues the flow of its entry.
 *
 * A masqueraded client chooses its port, so its entry must not lead to a socket of the host. A flow
 * with equal ports in both directions may be denied in one, and guarded in the other. */
__noinline bool continues_flow(struct __sk_buff *ctx, struct host_context *host)
{
	const struct packet *packet;

	if (!host)
		return false;
	packet = &host->packet;
	if (has_opening_flags(packet->tcp_flags) ||
	    (is_icmp(packet) &&
	     is_icmp_request(packet) != (host->flow.direction == host->is_leaving)))
		return false;
	if (host->flow.kind == HOST_FLOW_FORWARDED)
		return !host->is_leaving &&
		       socket_of(ctx, &host->key) <
			   (packet->protocol == IPPROTO_TCP ? SOCKET_CONNECTED : SOCKET_BOUND);
	if (host->flow.kind == HOST_FLOW_UPSTREAM)
		return !host->is_leaving;
	if (!host->flow.reason || packet->protocol != IPPROTO_UDP ||
	    host->flow.direction == host->is_leaving)
		return true;
	locate_flow_peer(host);
	return !is_guarded(&host->key, host->is_leaving, &host->decision.peer);
}

/* Return true if the flow is in cilia_host_young, and its initiator's next packet must move it. A
 * TCP connection moves only after a second, because its socket can replace a lost entry. */
static __always_inline bool awaits_move(const struct host_context *host)
{
	return host->table == HOST_TABLE_YOUNG && host->key.protocol != IPPROTO_TCP;
}

static __always_inline void cache_allowed(struct __sk_buff *ctx, const struct host_context *host)
{
	bool may_arrive = host->flow.ifindex == ctx->ifindex && !awaits_move(host);

	cache_host_flow(ctx, host, HOST_PATH_LEAVING | may_arrive * HOST_PATH_ARRIVING,
			host->flow.until);
}

/* Handle a packet of a known flow; returns a verdict or HOST_EVALUATE. */
__noinline int resume_host_flow(struct __sk_buff *ctx, struct host_context *host)
{
	const struct host_flow *flow;

	if (!host)
		return -DROP_CT_INVALID;
	flow = &host->flow;
	if (flow->kind == HOST_FLOW_UPSTREAM)
		return ensure_ethernet(ctx, host) ? send_to_proxy(ctx) : -DROP_INVALID_PACKET;
	if (flow->kind == HOST_FLOW_FORWARDED) {
		if (host->now - flow->seen >= ticks_per_second)
			store_host_flow(host);
		return cache_host_flow(ctx, host, HOST_PATH_ARRIVING | HOST_PATH_FORWARDED,
				       host->now + ticks_per_second);
	}
	if (flow->reason || flow->kind == HOST_FLOW_DNS || !is_before(host->now, flow->until) ||
	    !is_stamp_valid(flow->stamp, host->counter, hash_host_key(&host->key)))
		return HOST_EVALUATE;
	if (!host->is_leaving &&
	    (flow->ifindex != ctx->ifindex || awaits_move(host) ||
	     (flow->direction == POLICY_INGRESS && flow->claimed != claimed_identity(ctx))))
		return HOST_EVALUATE;
	cache_allowed(ctx, host);
	return 0;
}

/* Prepare the evaluation of a packet without a flow; returns 0 or HOST_EVALUATE. */
static __always_inline int open_host_flow(struct __sk_buff *ctx, struct host_context *host)
{
	const struct packet *packet = &host->packet;

	begin_host_flow(host, HOST_FLOW_PLAIN);
	if (!(host->is_leaving ? orient_leaving(ctx, host) : orient_arriving(ctx, host))) {
		__u32 path = host->is_leaving ? HOST_PATH_LEAVING : HOST_PATH_ARRIVING;

		if (!host->is_leaving && packet->protocol == IPPROTO_UDP) {
			record_foreign_sender(host, claimed_identity(ctx));
			path = HOST_PATH_FOREIGN;
		}
		/* Only this direction is cached, because a reply may come from the host. */
		if (!has_opening_flags(packet->tcp_flags))
			cache_host_flow(ctx, host, path, host->now + ticks_per_second);
		return 0;
	}
	host->is_transient = packet->tcp_flags & TCP_RST || is_icmp_reply(packet);
	if (is_icmp_reply(packet)) {
		if (!host->is_leaving)
			host->flow.port = bpf_htons(packet->icmp_type);
		else if (icmp_request_type(packet->family, packet->icmp_type))
			host->flow.direction = POLICY_INGRESS; /* the request was to a group */
	}
	/* A SYN must not turn an outbound connection into an inbound one. */
	if (!host->is_leaving && has_opening_flags(packet->tcp_flags) &&
	    !has_listener(ctx, &host->key) && has_socket(ctx, &host->key))
		host->is_transient = true;
	return HOST_EVALUATE;
}

/* Return the verdict on a packet whose ports are unknown. It passes if it is not the host's, or if
 * the policy only audits. */
__noinline int refuse_unparsed(struct __sk_buff *ctx, struct host_context *host, int verdict)
{
	struct host_decision *decision;

	if (!host)
		return verdict;
	if (host->packet.family &&
	    !(host->is_leaving ? is_own_address(&host->key.local) : is_for_host(ctx, host)))
		return 0;
	decision = &host->decision;
	locate_flow_peer(host);
	lookup_host_flow(decision, &host->key, read_host_slots(NULL), host->is_leaving);
	return !decision->query.version.revision || decision->query.version.audit ||
		       decision->result.audited
		   ? 0
		   : verdict;
}

/* Parse a packet and find its flow; returns a verdict or HOST_EVALUATE.
 *
 * A later fragment may always arrive, because the stack discards it without the first. */
__noinline int classify_host_packet(struct __sk_buff *ctx, struct host_context *host)
{
	struct packet *packet;
	int end;

	if (!host)
		return -DROP_INVALID_PACKET;
	packet = &host->packet;
	packet->offset = host->link_bytes = measure_link(ctx);
	host->end = end = is_ip(ctx) ? parse_host_packet(ctx, packet, false) : -DROP_UNKNOWN_L3;
	host_key_of(packet, host->is_leaving, &host->key);
	if (host->is_leaving &&
	    (ctx->ingress_ifindex > LOOPBACK_IFINDEX || is_forwarded_by_stack(ctx, packet)))
		return end < 0 || is_sent_for_host(ctx) ? 0 : track_forwarded(ctx, host);
	if (!host->is_leaving && (end < 0 || packet->fragment == FRAGMENT_LATER) &&
	    packet->family && !host_address_of(&packet->destination))
		record_foreign_sender(host, claimed_identity(ctx)); /* it may be a datagram */
	if (end < 0)
		return refuse_unparsed(ctx, host, end);
	if (packet->fragment == FRAGMENT_LATER)
		return host->is_leaving && track_host_fragment(host)
			   ? refuse_unparsed(ctx, host, -DROP_FRAGMENT_UNKNOWN)
			   : 0;
	if (is_link_control(packet) ||
	    (packet->family == 4 && is_tunnel_frame(ctx, &host->key, host->is_leaving)))
		return 0;
	if (!host->is_leaving && is_from_proxy(ctx))
		return forward_from_proxy(ctx, host);
	if (packet->is_error) {
		if (is_related_error(ctx, host))
			return 0;
		packet->is_error = false;
		host_key_of(packet, host->is_leaving, &host->key);
	} else if (load_host_flow(host) && continues_flow(ctx, host)) {
		return resume_host_flow(ctx, host);
	}
	return open_host_flow(ctx, host);
}
