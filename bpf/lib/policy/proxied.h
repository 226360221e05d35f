/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Reads and writes the members of a conntrack entry that send a connection through Envoy
 * (lib/ct/proxied.h). */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/proxied.h"
#include "lib/policy/decision.h"
#include "lib/policy/moves.h"
#include "maps/conntrack.h"
#include "maps/http_proxy.h"
#include "maps/next_hop.h"

/* Copy the listener and Envoy's roles from a connection's previous entry into `proxy`. */
__noinline int restore_proxy(struct proxy_decision *proxy, const struct ct_entry *old)
{
	struct next_hop hop;

	if (!proxy || !old)
		return 0;
	hop = next_hop_of(initiator_of(old));
	proxy->home = listener_of(&hop);
	proxy->is_upstream = is_proxy_side(initiator_of(old));
	proxy->was_accepted = is_proxy_side(responder_of(old));
	proxy->is_broken = is_broken_flow(old);
	return 0;
}

static __always_inline bool involves_proxy(const struct proxy_decision *proxy)
{
	return unlikely(proxy->listener | proxy->is_upstream | proxy->was_accepted |
			proxy->is_broken);
}

/* Change a new conntrack entry so that its connection passes through Envoy, or is reset if it
 * cannot continue. Returns false if the packet's sender may not use the entry.
 *
 * The responder of a broken connection can send only probes; see write_probe(). */
__noinline bool add_proxy(struct ct_entry *entry, const struct decision *decision,
			  const struct packet *packet, __u32 from)
{
	struct ct_side *initiator, *responder;
	const struct proxy_decision *proxy;

	if (!entry || !decision || !packet)
		return false;
	proxy = &decision->proxy;
	initiator = side_of(entry, entry->initiator);
	responder = side_of(entry, !entry->initiator);
	if (proxy->is_upstream) {
		initiator->source_ifindex |= SOURCE_PROXY;
		divert_side(responder, NEXT_HOP_PROXY, 0);
	}
	if (decision->is_known ? proxy->was_accepted : proxy->listener)
		responder->source_ifindex |= SOURCE_PROXY;
	if (proxy->is_broken ||
	    (decision->is_known && !is_same_listener(proxy->listener, proxy->home))) {
		divert_side(initiator, NEXT_HOP_RESET, 0);
		responder->source_ifindex |= SOURCE_BROKEN;
		return true;
	}
	if (proxy->listener) {
		divert_side(initiator, NEXT_HOP_PROXY, proxy->listener);
		if (skips_handshake(entry, packet, from))
			return false;
	}
	return is_proxy_side(side_of(entry, from)) == packet->is_from_envoy;
}
