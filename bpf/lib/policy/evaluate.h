/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Evaluation of a flow against the policies of its local ends: egress of the initiator, then
 * ingress of the responder. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/policy/authentication.h"
#include "lib/policy/decision.h"
#include "lib/policy/forwarded.h"
#include "lib/policy/listener.h"
#include "lib/policy/names.h"
#include "lib/trace/event.h"
#include "maps/conntrack.h"
#include "maps/endpoint.h"
#include "maps/identity.h"
#include "maps/policy.h"

/* Return true if an end is this node's health endpoint, the only local end without an ID. It has no
 * policy. The policy of a pod at the other end still applies. */
static __always_inline bool is_health_endpoint(const struct location *end)
{
	return end->identity == IDENTITY_HEALTH && end->ifindex && !end->endpoint;
}

/* Look up a pod's policy for a flow whose peer is this node. `identity` is the identity of the
 * node's address, which may have more labels than reserved:host.
 *
 * By default a node may reach its own pods, and that entry is stored only under IDENTITY_HOST. For
 * ingress, IDENTITY_HOST therefore decides, unless a deny rule selects the node by its other
 * labels. */
static __always_inline void lookup_host_policy(struct policy_query *query, __u32 identity,
					       struct policy_result *result)
{
	struct policy_result labelled = {};

	if (query->direction == POLICY_INGRESS) {
		lookup_policy(query, result, NULL);
		if (result->is_final || identity == IDENTITY_HOST)
			return;
	}
	query->identity = identity;
	lookup_policy(query, &labelled, NULL);
	if (query->direction == POLICY_EGRESS || labelled.is_final)
		*result = labelled;
}

/* Evaluate the policy of one local end for the peer at `address`; returns 0 or a verdict. */
static __always_inline int evaluate_end(struct policy_query *query, const struct location *local,
					const struct location *peer, const struct address *address,
					struct event_info *info, struct decision *decision,
					const struct packet *packet, bool egress)
{
	struct policy_result result = {};
	struct policy_auth auth = {};

	if (is_health_endpoint(local))
		return 0;
	query->slot = local->policy_slot;
	query->identity = peer->identity;
	query->is_audited = local->flags & ENDPOINT_AUDIT;
	if (egress && (query->version.has_names || query->version.proxied >> POLICY_EGRESS & 1) &&
	    is_external_identity(query->identity) &&
	    !lookup_names(query, decision, address, local->ifindex))
		return -DROP_POLICY_NOT_READY;
	if (peer->identity == IDENTITY_HOST)
		lookup_host_policy(query, host_identity_of(address), &result);
	else
		lookup_policy(query, &result, &auth);
	if (auth.is_required)
		authenticate(peer, address, &result, auth.is_audited);
	if (egress && observes_dns && !result.verdict && query->protocol == IPPROTO_UDP &&
	    query->port == bpf_htons(DNS_PORT))
		decision->state |= CT_DNS;
	if (egress && query->version.has_names &&
	    !(result.domain_names && !packet->translation &&
	      accept_domain_names(query, decision, &result)))
		evaluate_names(query, decision, &result, packet->translation);
	if (unlikely(may_be_proxied(query, &result, !egress && peer->identity == IDENTITY_HOST)))
		evaluate_proxy(query, decision, &result, packet, peer == &decision->source);
	if (result.verdict == -DROP_POLICY_DENIED)
		result.cookie = 0; /* an audited policy's mark is not the cause */
	info->direction = query->direction;
	info->cookie = result.cookie;
	info->audited |= result.audited;
	info->match[egress ? POLICY_EGRESS : POLICY_INGRESS] =
	    result.match | result.audited * MATCH_AUDITED | MATCH_EVALUATED;
	if (egress)
		info->egress_cookie = result.cookie;
	return result.verdict;
}

/* Evaluate a flow that the packet's source opened, or its destination if `is_reply`. Sets the
 * generation in `decision` and the deciding policy in `info`; returns 0 or a verdict.
 *
 * Each part of the generation is read before the state that it covers. A change in between
 * therefore makes the flow stale at its next packet. */
__noinline int evaluate_direction(const struct packet *packet, struct decision *decision,
				  struct event_info *info, __u32 is_reply)
{
	const struct location *initiator, *responder;
	struct policy_version ingress = {};
	struct policy_query query = {};
	__u16 slot[2];

	if (!packet || !decision || !info)
		return -DROP_POLICY_NOT_READY;
	initiator = is_reply ? &decision->destination : &decision->source;
	responder = is_reply ? &decision->source : &decision->destination;
	slot[0] = initiator->policy_slot;
	slot[1] = responder->policy_slot;
	query.protocol = packet->protocol;
	query.is_ipv6 = is_ipv6_family(packet->family);
	query.port = is_reply ? packet->source_port : packet->destination_port;
	decision->generation =
	    generation_of(slot, initiator->changes + responder->changes, &query.version, &ingress);
	cpu_barrier();
	info->direction = POLICY_EGRESS;
	if (initiator->ifindex && !query.version.revision && !is_health_endpoint(initiator))
		return -DROP_POLICY_NOT_READY;
	info->direction = POLICY_INGRESS;
	if (responder->ifindex && !ingress.revision && !is_health_endpoint(responder))
		return -DROP_POLICY_NOT_READY;
	if (packet->translation & CT_HAIRPIN) /* a pod talks to itself, as through loopback */
		return 0;
	if (initiator->ifindex) {
		int verdict;

		query.direction = POLICY_EGRESS;
		verdict = evaluate_end(&query, initiator, responder,
				       is_reply ? &packet->source : &packet->destination, info,
				       decision, packet, true);
		if (verdict)
			return verdict;
	}
	if (!responder->ifindex)
		return 0;
	query.version = ingress;
	query.direction = POLICY_INGRESS;
	return evaluate_end(&query, responder, initiator,
			    is_reply ? &packet->destination : &packet->source, info, decision,
			    packet, false);
}

/* Run evaluate_direction(), and adopt_names() if it asks for that. The stack has no space for one
 * to call the other. A second round is needed only if the policy changes in between. */
static __always_inline int evaluate_adopting(const struct packet *packet, struct decision *decision,
					     struct event_info *info, __u32 is_reply)
{
	int verdict = evaluate_direction(packet, decision, info, is_reply);

	for (int round = 0; round < 2 && unlikely(verdict && decision->needs_adoption); round++) {
		adopt_names(decision);
		verdict = evaluate_direction(packet, decision, info, is_reply);
	}
	return verdict;
}

/* Evaluate a flow; returns 0 or a verdict. Either end may have opened a TCP connection that is
 * first seen mid-stream, so it passes only if policy allows both directions. Its event shows the
 * verdict in the direction of the entry, unless only the other direction is denied or audited. */
static __always_inline int evaluate_flow(const struct packet *packet, struct decision *decision,
					 struct event_info *info, struct event_info *saved)
{
	int verdict;

	if (packet->is_forwarded && (!info->is_reply || decision->state & CT_MIDWAY)) {
		identify_forwarded(&decision->source, &packet->source);
		info->identity[0] = decision->source.identity;
	}
	verdict = evaluate_adopting(packet, decision, info, info->is_reply);
	if (verdict || !(decision->state & CT_MIDWAY))
		return verdict;
	*saved = *info;
	info->match[POLICY_EGRESS] = info->match[POLICY_INGRESS] = 0;
	verdict = evaluate_adopting(packet, decision, info, !info->is_reply);
	if (!verdict && info->audited == saved->audited)
		*info = *saved;
	return verdict == -DROP_POLICY_NOT_READY || !verdict ? verdict : -DROP_CT_MIDWAY;
}
