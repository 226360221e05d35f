/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* TCP state and trace events on the fast path (lib/fast/path.h). With them, only the SYN of a short
 * connection runs the stages. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/mark.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/proxied.h"
#include "lib/ct/quota.h"
#include "lib/ct/teardown.h"
#include "lib/fast/parse.h"
#include "lib/lb/pair.h"
#include "lib/lb/service_entry.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "lib/trace/event.h"
#include "maps/conntrack.h"
#include "maps/event.h"
#include "maps/next_hop.h"

/* Write the addresses, ports and flags of a packet into a zeroed event. */
static __always_inline void fill_fast_packet(struct event *event, const struct fast_packet *fast)
{
	event->family = fast->family;
	event->hook = fast->hook;
	event->tcp_flags = fast->tcp_flags;
	event->protocol = fast_protocol(fast);
	event->port[0] = read_fast_end(fast, fast->from, &event->source);
	event->port[1] = read_fast_end(fast, !fast->from, &event->destination);
}

/* Return true if a packet's trace is to be emitted, and spend its budget. */
__noinline bool admit_fast_trace(struct __sk_buff *ctx, const struct fast_packet *fast,
				 struct ct_entry *entry)
{
	__u32 receiver;

	if (!fast || !entry || is_health_probe(entry->identity))
		return false;
	receiver = next_hop_of(side_of(entry, fast->from)).ifindex;
	return take_event_budget(budget_ifindex(ctx, fast->hook, receiver), fast->hook);
}

/* Emit the trace event of a packet, as pass_known() does. */
__noinline int emit_fast_trace(struct __sk_buff *ctx, const struct fast_packet *fast,
			       struct ct_entry *entry)
{
	__u64 flags = wake_flags(&cilia_events, sizeof(struct event));
	struct event *event;

	if (!fast || !entry)
		return 0;
	event = reserve_event(fast->hook);
	if (!event)
		return 0;
	__builtin_memset(event, 0, sizeof(*event));
	fill_fast_packet(event, fast);
	event->kind = EVENT_TRACE;
	event->length = ctx->len;
	event->ifindex = ctx->ifindex;
	event->identity[0] = identity_of(entry, fast->from);
	event->identity[1] = identity_of(entry, !fast->from);
	event->is_reply = entry->initiator != fast->from;
	event->next_hop = next_hop_of(side_of(entry, fast->from)).kind |
			  (entry->service == CT_ORIGIN_DIRECT) * HOP_DIRECT;
	event->egress_cookie = egress_path_id(next_hop_of(side_of(entry, fast->from)));
	if (entry->role) {
		copy_address(&event->frontend, &entry->twin.address);
		event->frontend_port = entry->twin.port;
	}
	fill_encrypted(event, is_decrypted(ctx));
	submit_event(event, flags);
	return 0;
}

/* Update the teardown state of an entry with a segment; returns false if the general path must
 * release the closed connection (see release_closed()). */
__noinline bool track_fast_teardown(struct __sk_buff *ctx, const struct fast_packet *fast,
				    struct ct_entry *entry)
{
	if (!fast || !entry)
		return false;
	if (fast->tcp_flags & TCP_FIN || entry->state & CT_ENDING)
		track_teardown(entry, fast->from, fast->tcp_flags, fast_sequence(ctx, fast->family),
			       bpf_ntohl(fast->acknowledged));
	if (!is_closed(entry))
		return true;
	return !(entry->role & CT_LOADED) && (fast->tcp_flags & (TCP_SYN | TCP_FIN) ||
					      !deletes_closed_early(fast->family, entry));
}

/* Update the TCP state of a valid entry with a packet, and emit its trace if one is due. Returns
 * false if the general path has more to do. That path does not repeat the event. */
__noinline bool track_flow(struct __sk_buff *ctx, const struct fast_packet *fast,
			   struct ct_entry *entry)
{
	__u32 flags, kind, now = coarse_now();
	struct ct_side *side;

	if (!fast || !entry)
		return false;
	flags = fast->tcp_flags;
	side = side_of(entry, fast->from);
	kind = next_hop_of(side).kind;
	if (entry->state & (CT_DNS | CT_DENIED | CT_RESET) || flags & TCP_RST ||
	    !is_known_next_hop(next_hop_of(side)) || is_diverted(kind))
		return false;
	if (is_trace_due(side, now) ||
	    (trace_ticks && flags & ~side->tcp_flags & TCP_CONTROL_FLAGS)) {
		side->tcp_flags |= flags;
		side->traced = now;
		if (admit_fast_trace(ctx, fast, entry))
			emit_fast_trace(ctx, fast, entry);
	}
	return !(flags & TCP_FIN || entry->state) || track_fast_teardown(ctx, fast, entry);
}

/* Working memory of track_service_flow(), for which the fast path has too little stack left. */
struct fast_twin {
	struct fast_packet packet; /* with the other entry's key; `from` is the client's side */
	struct address client;
	struct ct_twin tuple; /* of the entry that the packet matched */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct fast_twin);
} cilia_fast_twin SEC(".maps");

/* Fill in `twin` for the entry that a packet has matched; returns the other entry's slot. */
__noinline __u32 find_twin(const struct fast_packet *fast, const struct ct_entry *entry,
			   struct fast_twin *twin)
{
	if (!fast || !entry || !twin)
		return NO_SLOT;
	twin->tuple.client_port = read_fast_end(fast, entry->initiator, &twin->client);
	twin->tuple.port = read_fast_end(fast, !entry->initiator, &twin->tuple.address);
	twin->packet.acknowledged = fast->acknowledged;
	twin->packet.tcp_flags = fast->tcp_flags;
	twin->packet.family = fast->family;
	twin->packet.hook = fast->hook;
	twin->packet.from = pair_key(&twin->packet.key, &twin->client, &entry->twin, IPPROTO_TCP);
	return find_slot(fast->family, &twin->packet.key);
}

/* Merge the counters of a service entry into its backend entry. Returns false if `other` is not the
 * twin of `entry`, or if a client's packet needs the checks of the service stage. */
__noinline bool merge_twins(struct __sk_buff *ctx, const struct fast_twin *twin,
			    struct ct_entry *entry, struct ct_entry *other)
{
	struct next_hop client;

	if (!twin || !entry ||
	    !is_paired_with(other, ~entry->role & (CT_SERVICE | CT_BACKEND), &twin->tuple))
		return false;
	if (entry->role & CT_BACKEND) {
		merge_counters(other, entry);
		return true;
	}
	client = next_hop_of(responder_of(other));
	if (!has_mac(ctx, client.mac) ||
	    !is_stamp_valid(other->stamp, read_change_counter(),
			    tag_of(twin->packet.family, &twin->packet.key)) ||
	    other->initiator != twin->packet.from || !forwards_like(entry, other))
		return false;
	merge_counters(entry, other);
	return true;
}

/* Refresh a service entry, and then add a client's segment to the backend entry. forward_fast()
 * adds it to the service entry. */
__noinline bool account_client(struct __sk_buff *ctx, const struct fast_packet *fast,
			       struct ct_entry *service, struct ct_entry *backend)
{
	if (!fast || !service || !backend)
		return false;
	copy_client_side(service, backend, false);
	ct_add(backend, side_of(backend, backend->initiator), fast->tcp_flags, fast->acknowledged,
	       ctx->len, coarse_now());
	return true;
}

/* Run track_flow() for a segment that needs both entries of its flow: one of the client, or the
 * backend's FIN. The steps are global functions, so that their stacks do not add up. */
static __always_inline bool
track_service_flow(struct __sk_buff *ctx, const struct fast_packet *fast, struct ct_entry *entry)
{
	__u32 slot, zero = 0;
	struct fast_twin *twin = bpf_map_lookup_elem(&cilia_fast_twin, &zero);
	struct ct_entry *other;

	if (!twin || (fast->tcp_flags & (TCP_SYN | TCP_RST | TCP_ACK)) != TCP_ACK)
		return false;
	slot = find_twin(fast, entry, twin);
	other = fast->family == 6 ? entry_at(6, slot) : entry_at(4, slot);
	if (!merge_twins(ctx, twin, entry, other))
		return false;
	if (entry->role & CT_BACKEND)
		return track_flow(ctx, fast, entry);
	return track_flow(ctx, &twin->packet, other) && account_client(ctx, fast, entry, other);
}
