/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The Envoy stage forwards the TCP segments that Envoy sends. The reset stage resets connections
 * that cannot continue under their HTTP or TLS rules (maps/http_proxy.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/proxied.h"
#include "lib/emit/envoy.h"
#include "lib/emit/next_hop.h"
#include "lib/emit/reject.h"
#include "lib/lb/translate.h"
#include "lib/lookup/locate.h"
#include "lib/pipeline/conntrack.h"
#include "lib/pipeline/proxy.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/ends.h"
#include "lib/policy/entry.h"
#include "maps/http_proxy.h"

/* Deliver a segment that Envoy sends to a local server pod under an ingress rule; returns a
 * verdict. Envoy can open such connections only to pods that have HTTP or TLS ingress rules. */
__noinline int deliver_upstream(struct __sk_buff *ctx, const struct packet *packet)
{
	struct policy_version version;
	struct location pod = {};
	struct next_hop hop;

	if (!packet || !locate_local(&packet->destination, &pod))
		return -DROP_NO_ENDPOINT;
	if (packet->tcp_flags & TCP_SYN &&
	    !(version_at(pod.policy_slot, policy_epoch(), &version) &&
	      version.proxied >> POLICY_INGRESS & 1))
		return -DROP_PROXY_RESET;
	hop = next_hop_to(&pod, NEXT_HOP_UNKNOWN);
	bpf_skb_change_type(ctx, PACKET_HOST);
	return deliver_to_pod(ctx, &hop, HOOK_FROM_POD);
}

static __always_inline bool is_reply_to_local_client(const struct pipeline *state,
						     struct ct_entry *entry)
{
	const struct ct_side *side = responder_of(entry);

	return entry->initiator != state->ct.from && is_proxy_side(side) &&
	       next_hop_of(side).kind == NEXT_HOP_POD && !is_syn(&state->packet);
}

/* Return true if a flow is allowed under the current policy, and has kept its listener. */
static __always_inline bool is_intact(struct pipeline *state, struct ct_entry *entry)
{
	__u32 tag = tag_of(state->packet.family, &state->ct.key);

	return !(entry->state & CT_DENIED) && !is_broken_flow(entry) &&
	       (is_stamp_valid(entry->stamp, state->ct.change_counter, tag) ||
		revalidate(entry, entry->generation, tag, state->ct.change_counter));
}

/* Pass Envoy's reply to the policy stage, as a packet of the remote server that Envoy stands for.
 * The entry has proved that Envoy may use the server's address. */
__noinline enum stage evaluate_reply(struct pipeline *state, struct ct_entry *entry)
{
	struct location *server;
	struct packet *packet;

	if (!state || !entry)
		return STAGE_ENVOY;
	packet = &state->packet;
	packet->is_known = packet->is_from_envoy = true;
	if (entry->role)
		translate_by_entry(packet, entry, state->ct.from, false);
	__builtin_memset(&state->decision, 0, sizeof(state->decision));
	server = &state->decision.source;
	swap_ends(packet);
	locate_destination(packet, server);
	swap_ends(packet);
	restore_remote(server, &packet->source, entry, state->ct.from);
	return STAGE_POLICY;
}

__noinline enum stage stage_envoy(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct ct_entry *entry;
	struct packet *packet;
	bool is_to_pod, is_reply;
	int verdict;

	if (!state || !ethernet)
		return STAGE_ENVOY;
	is_to_pod = ethernet->h_dest[0] == PROXY_TO_POD_MAC;
	packet = &state->packet;
	if (packet->protocol != IPPROTO_TCP || packet->is_error)
		return conclude(ctx, state, -DROP_UNKNOWN_L4);
	state->ct.change_counter = begin_validation();
	state->ct.from = ct_key_of(packet, &state->ct.key);
	entry = !is_to_pod || is_syn(packet) ? lookup_flow(packet, &state->ct.key) : NULL;
	is_reply = entry && is_reply_to_local_client(state, entry);
	if (is_to_pod) {
		verdict = deliver_upstream(ctx, packet);
		/* Delete an entry with the same tuple from before the rule existed. It would send
		 * the pod's replies to the client instead of Envoy. */
		if (verdict >= 0 && entry && !is_proxy_side(responder_of(entry)))
			delete_flow(packet, &state->ct.key, entry);
	} else if (is_reply && is_intact(state, entry)) {
		return reply_to_pod(ctx, state, entry);
	} else if (is_reply && !(state->ct.from ? entry->policy_slot[1] : entry->policy_slot[0])) {
		return evaluate_reply(state, entry);
	} else {
		verdict = send_as_pod(ctx, packet, MARK_ENVOY);
	}
	if (verdict >= 0)
		return done(state, verdict);
	state->info = (struct event_info){};
	return drop_and_reset(ctx, state, -DROP_PROXY_RESET);
}

/* Answer a dropped segment with a RST. For a remote sender, the RST arrives again as a packet
 * of the local pod, so that it takes the flow's tunnel and translations. */
__noinline enum stage stage_reset(struct __sk_buff *ctx, struct pipeline *state)
{
	struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	undo_dnat_tuple(packet);
	if (!reject(ctx, packet))
		return done(state, TC_ACT_SHOT);
	bpf_skb_change_type(ctx, PACKET_HOST);
	swap_ends(packet);
	if (packet->is_from_envoy)
		verdict = send_to_envoy(ctx, packet, 0);
	else if (packet->hook == HOOK_FROM_POD)
		verdict = bpf_redirect_peer(ctx->ifindex, 0);
	else
		verdict = send_as_pod(ctx, packet, MARK_ENVOY);
	return done(state, verdict < 0 ? TC_ACT_SHOT : verdict);
}
