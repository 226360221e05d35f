/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* First packets on the front path: a plain one that has a precedent fares as that did. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/decide.h"
#include "lib/plain.h"
#include "lib/precedent.h"

/* Verdict on a packet that is left to pass(). */
#define NOT_PLAIN -1

/* Make the entry of a precedent that of another flow, as fill_flow() and admit_flow() would. */
static __always_inline void refill_flow(struct __sk_buff *ctx, struct precedent *precedent,
					const struct plain *plain, __u32 tag, __u32 now)
{
	struct ct_entry *entry = &precedent->entry;
	struct ct_side *side = side_of(entry, plain->from);

	entry->generation = precedent->generation ^ tag;
	entry->stamp = precedent->stamp ^ tag;
	entry->started = entry->last_seen = side->traced = now;
	side->bytes = ctx->len;
	side->tcp_flags = plain->tcp_flags;
}

/* Make the packet of a precedent this one. */
static __always_inline void refill_packet(struct precedent *precedent, const struct plain *plain,
					  __u32 family)
{
	precedent->packet.source_port = port_of(family, &plain->key, plain->from);
	precedent->packet.tcp_flags = plain->tcp_flags;
}

/* Drop a packet by its precedent, unless its flow is known; returns a TC action or NOT_PLAIN. The
 * flow that was denied last is known not to be. */
static __always_inline int deny_by(struct __sk_buff *ctx, struct precedent *precedent,
				   const struct plain *plain, __u32 family)
{
	if (precedent->packet.source_port != port_of(family, &plain->key, plain->from) &&
	    find_slot(family, &plain->key) != NO_SLOT)
		return NOT_PLAIN;
	refill_packet(precedent, plain, family);
	return drop(ctx, &precedent->packet, &precedent->findings, -(int)precedent->reason);
}

/* Enter a flow by its precedent, unless another has its key that isn't a closed connection of no
 * service; returns a TC action or NOT_PLAIN. */
static __always_inline int admit_by(struct __sk_buff *ctx, struct precedent *precedent,
				    const struct plain *plain, __u32 family)
{
	const struct packet *packet = &precedent->packet;
	struct ct_entry *entry = &precedent->entry;
	const struct ct_entry *known;
	__u32 now = coarse_now();
	int verdict;

	if (now - precedent->made >= precedent_ticks || ctx->gso_size)
		return NOT_PLAIN;
	fetch_next_slot(family);
	known = lookup_in(family, &plain->key);
	if (known && (!is_closed(known) || known->role))
		return NOT_PLAIN;
	refill_packet(precedent, plain, family);
	refill_flow(ctx, precedent, plain, tag_of(family, &plain->key), now);
	if (known) {
		keep_charge(entry, known);
		verdict = replace_flow(packet, &plain->key, entry) ? -DROP_CT_CREATE : 0;
	} else {
		name_payer(entry, precedent->findings.endpoint);
		verdict = enter_flow(packet, &plain->key, entry);
	}
	if (!verdict)
		verdict = send_by_side(ctx, packet, side_of(entry, plain->from),
				       precedent->findings.identity[0]);
	return conclude(ctx, packet, &precedent->findings, EVENT_VERDICT, verdict);
}

static __always_inline int follow_in(struct __sk_buff *ctx, const struct plain *plain, __u32 family)
{
	struct beginning beginning = {.from = plain->from,
				      .hook = plain->hook,
				      .identity = plain->sender.identity,
				      .tunnel = plain->sender.node};
	struct precedent *precedent;

	begin_with(&beginning, family, &plain->key);
	precedent = precedent_of(ctx, &beginning, family, change_word());
	if (!precedent)
		return NOT_PLAIN;
	return precedent->reason ? deny_by(ctx, precedent, plain, family)
				 : admit_by(ctx, precedent, plain, family);
}

/* Let a SYN, or a datagram of no known flow, fare as its precedent; returns a TC action, or
 * NOT_PLAIN if it has none. Global, so that the verifier looks at it once. */
__noinline int follow_precedent(struct __sk_buff *ctx, const struct plain *plain)
{
	if (!plain)
		return NOT_PLAIN;
	return plain->family == 6 ? follow_in(ctx, plain, 6) : follow_in(ctx, plain, 4);
}
