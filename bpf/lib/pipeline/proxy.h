/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Proxy stage: the segments that the proxy for DNS over TCP sends (maps/dns_proxy.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/dns/proxy.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/conntrack.h"
#include "lib/pipeline/stage.h"

/* Reinject a proxy's segment on the device of the pod that has its source address; returns a
 * verdict. Policy, routing, masquerading and the host's reverse path filter then treat it as a
 * packet of that pod. */
__noinline int send_as_pod(struct __sk_buff *ctx, const struct packet *packet, __u32 mark)
{
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct location pod;

	if (!packet || !ethernet || !locate_local(&packet->source, &pod))
		return -DROP_INVALID_SOURCE;
	copy_mac(ethernet->h_source, pod.mac);
	write_gateway_mac(ethernet->h_dest);
	ctx->mark = mark;
	return bpf_redirect(pod.ifindex, BPF_F_INGRESS);
}

/* Forward a proxy's reply to the client, using the conntrack entry of the client's connection. */
static __always_inline enum stage reply_to_pod(struct __sk_buff *ctx, struct pipeline *state,
					       struct ct_entry *entry)
{
	struct packet *packet = &state->packet;
	__u32 generation;

	generation = *(volatile __u32 *)&entry->generation;
	cpu_barrier();
	state->next_hop = next_hop_of(side_of(entry, state->ct.from));
	if (entry->role)
		translate_by_entry(packet, entry, state->ct.from, false);
	if (lookup_flow(packet, &state->ct.key) != entry)
		return conclude(ctx, state, -DROP_CT_REUSED);
	return pass_known(ctx, state, entry, generation) == STAGE_DONE ? STAGE_DONE : STAGE_FORWARD;
}

/* Forward a segment that the DNS proxy sends to a server or to a pod. Segments to the pod need no
 * policy check, because policy is checked on the pod's own segments and on each query. */
__noinline enum stage stage_dns_proxy(struct __sk_buff *ctx, struct pipeline *state)
{
	struct ct_entry *entry;
	struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	if (packet->protocol != IPPROTO_TCP)
		return conclude(ctx, state, -DROP_UNKNOWN_L4);
	if (has_host_firewall && is_proxied_for_host(packet) && read_host_slots(NULL))
		return done(state, TC_ACT_UNSPEC); /* host_ingress forwards it */
	state->ct.from = ct_key_of(packet, &state->ct.key);
	entry = lookup_flow(packet, &state->ct.key);
	if (is_syn(packet) || (entry && entry->state & CT_UPSTREAM)) {
		verdict = send_as_pod(ctx, packet, MARK_UPSTREAM);
		return verdict < 0 ? conclude(ctx, state, verdict) : done(state, verdict);
	}
	if (!is_proxied(entry) || entry->initiator == state->ct.from)
		return conclude(ctx, state, -DROP_CT_INVALID);
	return reply_to_pod(ctx, state, entry);
}
