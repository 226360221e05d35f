/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* A SYN with the ports of an established DSR connection.
 *
 * The entry node sees no replies, so it cannot know whether the backend has reset that connection,
 * or the SYN is stray. The SYN gets a tentative flow, and the old backend is saved. The client's
 * next segment decides: it either follows the SYN, or gets a flow to the old backend again. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/ct/teardown.h"
#include "lib/lb/backend.h"
#include "lib/lb/frontend.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/table.h"
#include "lib/parse/l4.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/replaced_flow.h"

/* Save the backend of a flow that a SYN is about to replace, if its connection may be open. */
__noinline int save_replaced(const struct packet *packet, const struct external_flow *flow)
{
	struct replaced_flow old;
	struct nat_key key;

	if (!packet || !flow || !is_syn(packet) || flow->way != WAY_DSR ||
	    has_begun_teardown(flow) ||
	    (flow->state & (EXTERNAL_ANSWERED | EXTERNAL_TENTATIVE)) != EXTERNAL_ANSWERED)
		return 0;
	key = flow->outer;
	backend_of(flow, &old.backend);
	old.sequence = flow->sequence;
	old.new_sequence = bpf_ntohl(packet->sequence);
	return bpf_map_update_elem(&cilia_replaced_flows, &key, &old, BPF_ANY);
}

/* Return the saved connection with the tuple `np->key`, or NULL. */
static __always_inline struct replaced_flow *lookup_replaced(const struct nodeport_context *np)
{
	struct nat_key key = np->key; /* a copy; see lookup_nat() */

	if (key.protocol != IPPROTO_TCP)
		return NULL;
	return bpf_map_lookup_elem(&cilia_replaced_flows, &key);
}

static __always_inline void forget_replaced(const struct nodeport_context *np)
{
	struct nat_key key = np->key;

	bpf_map_delete_elem(&cilia_replaced_flows, &key);
}

/* Return true if a client's segment belongs to the saved connection, not to the latest SYN. */
static __always_inline bool is_of_replaced(const struct packet *packet,
					   const struct replaced_flow *old)
{
	__u32 sequence = bpf_ntohl(packet->sequence);

	return is_syn(packet) ? sequence == old->sequence
			      : sequence - old->new_sequence - 1 >= SEQUENCE_WINDOW;
}

/* Confirm a tentative flow if a client's packet follows its SYN. Returns false if the packet
 * continues the saved connection, or is yet another SYN. A RST decides nothing, because a
 * connecting client sends one for each late segment of its previous connection. */
__noinline bool keeps_tentative(const struct packet *packet, const struct nodeport_context *np,
				struct external_flow *flow)
{
	const struct replaced_flow *old;

	if (!packet || !np || !flow || packet->is_error)
		return true;
	old = lookup_replaced(np);
	if (old && is_syn(packet))
		return bpf_ntohl(packet->sequence) == old->new_sequence;
	if ((packet->tcp_flags & (TCP_SYN | TCP_RST | TCP_ACK)) != TCP_ACK)
		return true;
	if (old && is_of_replaced(packet, old))
		return false;
	flow->state &= ~EXTERNAL_TENTATIVE;
	forget_replaced(np);
	return true;
}

/* Select the saved backend for a packet of its connection; returns false for any other packet, or
 * if the backend is gone. */
__noinline bool take_replaced(const struct packet *packet, struct nodeport_context *np)
{
	const struct replaced_flow *old;

	if (!packet || !np || !(np->selection.frontend.flags & FRONTEND_DSR))
		return false;
	old = lookup_replaced(np);
	if (!old || !is_of_replaced(packet, old))
		return false;
	np->selection.backend = old->backend;
	np->selection.backend.service = np->selection.frontend.service;
	return keeps_flows(&np->selection.backend);
}

/* If a connection is saved with the tuple of `np->fresh`, make that flow its continuation or a
 * tentative flow. */
__noinline int relate_to_replaced(const struct packet *packet, struct nodeport_context *np)
{
	struct replaced_flow *old;

	if (!packet || !np || !(np->selection.frontend.flags & FRONTEND_DSR))
		return 0;
	old = lookup_replaced(np);
	if (!old)
		return 0;
	if (!is_of_replaced(packet, old)) {
		np->fresh.state = EXTERNAL_TENTATIVE;
		if (is_syn(packet))
			old->new_sequence = np->fresh.sequence;
		return 0;
	}
	np->fresh.sequence = old->sequence;
	/* Any other packet sets EXTERNAL_ANSWERED itself, after it has got the LB option. */
	if (np->fresh.way == WAY_DSR)
		np->fresh.state = EXTERNAL_RELAYED | (is_syn(packet) ? EXTERNAL_ANSWERED : 0);
	forget_replaced(np);
	return 0;
}
