/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Envoy and reset stages: the segments that Envoy sends, and those that cannot reach it
 * (maps/http_proxy.h). */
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
#include "lib/lookup/locate.h"
#include "lib/pipeline/conntrack.h"
#include "lib/pipeline/proxy.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/entry.h"
#include "maps/http_proxy.h"

/* Deliver a segment of an upstream connection under an ingress rule; returns a verdict. Envoy can
 * open such connections only to pods that have ingress rules for it. */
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

/* Return true if a segment is a reply to a local client that needs no second pass as the server's.
 * If the server is remote, only the client's segments and the upstream connection are validated. */
static __always_inline bool is_direct_reply(const struct pipeline *state, struct ct_entry *entry)
{
	const struct packet *packet = &state->packet;
	const struct ct_side *side = responder_of(entry);

	if (entry->initiator == state->ct.from || !is_proxy_side(side) ||
	    next_hop_of(side).kind != NEXT_HOP_POD || is_syn(packet))
		return false;
	return is_stamp_valid(entry->stamp, read_change_counter(),
			      tag_of(packet->family, &state->ct.key)) ||
	       !(state->ct.from ? entry->policy_slot[1] : entry->policy_slot[0]);
}

__noinline enum stage stage_envoy(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct ct_entry *entry;
	struct packet *packet;
	bool is_to_pod;
	int verdict;

	if (!state || !ethernet)
		return STAGE_ENVOY;
	is_to_pod = ethernet->h_dest[0] == PROXY_TO_POD_MAC;
	packet = &state->packet;
	if (packet->protocol != IPPROTO_TCP || packet->is_error)
		return conclude(ctx, state, -DROP_UNKNOWN_L4);
	state->ct.from = ct_key_of(packet, &state->ct.key);
	entry = !is_to_pod || is_syn(packet) ? lookup_flow(packet, &state->ct.key) : NULL;
	if (is_to_pod) {
		verdict = deliver_upstream(ctx, packet);
		/* A direct flow from before the rule would get the pod's replies. */
		if (verdict >= 0 && entry && !is_proxy_side(responder_of(entry)))
			delete_flow(packet, &state->ct.key, entry);
	} else if (entry && is_direct_reply(state, entry)) {
		return reply_to_pod(ctx, state, entry);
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
	if (packet->translation & CT_SERVICE) {
		packet->destination = packet->frontend;
		packet->destination_port = packet->frontend_port;
		packet->source_port = packet->client_port;
	}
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
