/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* First packets on the front path: a plain one that has a precedent fares as that did. Whatever is
 * out of the ordinary, as a table without room, is left to the long way. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "lib/decide.h"
#include "lib/likely.h"
#include "lib/plain.h"
#include "lib/precedent.h"

/* Outcome beside TC actions and reasons: the packet is left to pass(). */
#define NOT_PLAIN -1

/* Tell whether a packet of a side may be too long for its tunnel. */
static __always_inline bool is_too_long(struct __sk_buff *ctx, const struct ct_side *side)
{
	return side->tunnel && overlay_mtu && ctx->len > overlay_mtu + ETH_HLEN;
}

/* Report a packet as its precedent was, but for `reason`; 0: it is admitted. */
static __always_inline void report_like(struct __sk_buff *ctx, const struct precedent *precedent,
					const struct plain *plain, __u32 family, __u32 reason)
{
	struct event *event;
	__u64 flags;

	if (!afford_report(paying_link(ctx, plain->hook, precedent->findings.link), plain->hook))
		return;
	flags = wake_flags();
	event = reserve_report(plain->hook);
	if (!event)
		return;
	*event = precedent->report;
	event->kind = reason ? EVENT_DROP : EVENT_VERDICT;
	event->reason = reason;
	event->tcp_flags = plain->tcp_flags;
	event->port[0] = port_of(family, &plain->key, plain->from);
	event->length = ctx->len;
	submit_report(event, flags);
}

/* Drop a packet, as drop() would; returns a TC action. */
static __always_inline int drop_like(struct __sk_buff *ctx, const struct precedent *precedent,
				     const struct plain *plain, __u32 family, __u32 reason)
{
	count(reason, plain->hook, ctx->len);
	report_like(ctx, precedent, plain, family, reason);
	return TC_ACT_SHOT;
}

/* Reason for which a precedent denies a packet; NOT_PLAIN if its flow is known. The flow that was
 * denied last is known not to be. */
static __always_inline int deny_by(struct precedent *precedent, const struct plain *plain,
				   __u32 family)
{
	__be16 port = port_of(family, &plain->key, plain->from);

	if (unlikely(precedent->report.port[0] != port)) {
		if (find_slot(family, &plain->key) != NO_SLOT)
			return NOT_PLAIN;
		precedent->report.port[0] = port;
	}
	return precedent->reason;
}

/* Account for a flow's first packet, as admit_flow() would. */
static __always_inline void count_first(struct __sk_buff *ctx, struct ct_entry *entry,
					const struct plain *plain, __u32 now)
{
	struct ct_side *side = side_of(entry, plain->from);

	entry->started = entry->last_seen = side->traced = now;
	side->packets = 1;
	side->bytes = ctx->len;
	side->tcp_flags = plain->tcp_flags;
}

static __always_inline bool is_same_way(const struct ct_side *one, const struct ct_side *other)
{
	return one->source_ifindex == other->source_ifindex && one->ifindex == other->ifindex &&
	       one->tunnel == other->tunnel;
}

/* Tell whether an entry is of a closed connection that was decided as `next` is. */
static __always_inline bool is_reusable(const struct ct_entry *known, const struct ct_entry *next)
{
	return is_closed(known) && !(known->state & CT_DENIED) && !known->role &&
	       known->initiator == next->initiator && known->identity[0] == next->identity[0] &&
	       known->identity[1] == next->identity[1] &&
	       is_same_way(&known->side[0], &next->side[0]) &&
	       is_same_way(&known->side[1], &next->side[1]) && is_as_before(known, next);
}

static __always_inline void clear_side(struct ct_side *side)
{
	side->packets = side->bytes = 0;
	side->traced = side->acknowledged = side->fin = 0;
	side->tcp_flags = 0;
}

/* Let a connection have the entry of the closed one before it, if that is reusable; returns 0 or
 * NOT_PLAIN. What was decided stays, so that no reader finds it torn. Should the slot have become
 * another flow's meanwhile, that stays denied if it is, and is decided anew for its wrong tags. */
static __always_inline int reuse_flow(struct __sk_buff *ctx, struct ct_entry *known,
				      const struct ct_entry *next, const struct plain *plain,
				      __u32 now)
{
	if (!is_reusable(known, next))
		return NOT_PLAIN;
	*(volatile __u8 *)&known->state &= CT_DENIED;
	clear_side(&known->side[0]);
	clear_side(&known->side[1]);
	count_first(ctx, known, plain, now);
	barrier();
	known->generation = next->generation;
	known->stamp = next->stamp;
	return 0;
}

/* Enter a flow that isn't known; returns 0, a reason to drop it, or NOT_PLAIN. */
static __always_inline int add_flow(struct __sk_buff *ctx, const struct ct_entry *next,
				    const struct plain *plain, __u32 family,
				    const struct place *place, const struct vacancy *vacancy,
				    __u32 now)
{
	struct ct_entry *entry = entry_in(family, vacancy->slot);
	struct flow_share *share = flow_share_of(next, family == 6);
	struct flow_account *account = flow_account();

	if (!account || !share || !has_room(account, share, family == 6))
		return DROP_CT_QUOTA;
	write_slot(family, vacancy->slot, &plain->key, next);
	count_first(ctx, entry, plain, now);
	entry->born = account->sweep;
	if (publish_at(family, &plain->key, place, claim_vacancy(vacancy), 0))
		return NOT_PLAIN;
	charge(account, share, family == 6);
	return 0;
}

_Static_assert(offsetof(struct ct_entry, stamp) == offsetof(struct ct_entry, generation) + 4,
	       "one word");

/* Enter a flow by its precedent; returns as add_flow() does. */
static __always_inline int admit_by(struct __sk_buff *ctx, struct precedent *precedent,
				    const struct plain *plain, __u32 family)
{
	struct ct_entry *next = &precedent->entry, *known;
	__u32 now = coarse_now(), tag = tag_of(family, &plain->key);
	struct vacancy vacancy;
	struct place place;

	if (now - precedent->made >= precedent_ticks || ctx->gso_size ||
	    is_too_long(ctx, side_of(next, plain->from)))
		return NOT_PLAIN;
	/* generation and stamp, as the one word that write_slot() reads */
	*(__u64 *)&next->generation =
	    (__u64)(precedent->stamp ^ tag) << 32 | (precedent->generation ^ tag);
	if (!find_place(family, &plain->key, &place) || !find_vacancy(family, &vacancy))
		return NOT_PLAIN;
	known = lookup_at(family, &plain->key, &place);
	return known ? reuse_flow(ctx, known, next, plain, now)
		     : add_flow(ctx, next, plain, family, &place, &vacancy, now);
}

/* Send a packet the way of its precedent; returns a verdict. */
static __always_inline int send_like(struct __sk_buff *ctx, struct precedent *precedent,
				     const struct plain *plain)
{
	const struct ct_side *side = side_of(&precedent->entry, plain->from);

	if (side->tunnel)
		return send_by_tunnel(ctx, precedent->findings.identity[0], side->tunnel);
	return side->ifindex ? deliver_to_pod(ctx, side) : deliver_to_host(ctx);
}

static __always_inline int follow_in(struct __sk_buff *ctx, const struct plain *plain, __u32 family)
{
	struct beginning beginning;
	struct precedent *precedent;
	int reason, verdict;

	begin(&beginning, family, &plain->key, plain->from, plain->hook, plain->sender);
	precedent = precedent_of(ctx, &beginning, family, change_word());
	if (!precedent)
		return NOT_PLAIN;
	reason = precedent->reason ? deny_by(precedent, plain, family)
				   : admit_by(ctx, precedent, plain, family);
	if (reason == NOT_PLAIN)
		return NOT_PLAIN;
	verdict = reason ? -reason : send_like(ctx, precedent, plain);
	if (verdict < 0)
		return drop_like(ctx, precedent, plain, family, -verdict);
	if (unlikely(precedent->findings.audited))
		count(AUDITED, plain->hook, ctx->len);
	count(FORWARDED, plain->hook, ctx->len);
	report_like(ctx, precedent, plain, family, 0);
	return verdict;
}

/* Let a SYN, or a datagram of no known flow, fare as its precedent; returns a TC action, or
 * NOT_PLAIN if it has none. Global, so that the verifier looks at it once. */
__noinline int follow_precedent(struct __sk_buff *ctx, const struct plain *plain)
{
	if (!plain)
		return NOT_PLAIN;
	return likely(plain->family != 6) ? follow_in(ctx, plain, 4) : follow_in(ctx, plain, 6);
}
