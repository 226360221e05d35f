/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Service stage: DNAT of a pod's packet to a frontend. It sees a flow's first packet, the first
 * after a change, and those that the fast path leaves. The packet then continues as one to the
 * backend. The service entry stage runs after it was forwarded. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/copy.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/proxied.h"
#include "lib/ct/quota.h"
#include "lib/emit/reject.h"
#include "lib/lb/backend.h"
#include "lib/lb/backend_entry.h"
#include "lib/lb/context.h"
#include "lib/lb/frontend.h"
#include "lib/lb/pair.h"
#include "lib/lb/redirect.h"
#include "lib/lb/reused_port.h"
#include "lib/lb/service_entry.h"
#include "lib/lb/translate.h"
#include "lib/lookup/locate.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/denials.h"
#include "lib/policy/ends.h"
#include "lib/table/search.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/conntrack.h"
#include "maps/identity.h"
#include "maps/policy.h"
#include "maps/service.h"

/* Drop a packet that gets no backend. If `rejects`, answer with a RST or an ICMP error, whatever
 * the client's policy says. */
__noinline enum stage reject_pod(struct __sk_buff *ctx, struct pipeline *state, int verdict,
				 __u32 rejects)
{
	struct packet *packet;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	state->info = (struct event_info){.identity = {state->decision.source.identity},
					  .endpoint = {state->decision.source.endpoint},
					  .direction = POLICY_EGRESS};
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	drop(ctx, packet, &state->info, verdict);
	return done(state, rejects && reject(ctx, packet) ? bpf_redirect_peer(ctx->ifindex, 0)
							  : TC_ACT_SHOT);
}

/* DNAT the tuple to the selected backend. `state->ct` already has the key of the backend entry, and
 * `use` says whether that entry exists. */
__noinline enum stage dnat_to_selected(struct __sk_buff *ctx, struct pipeline *state,
				       enum key_use use)
{
	const struct denial *denial;
	struct packet *packet;
	struct ct_twin tuple;
	__u32 role;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	tuple = selected_tuple(&state->lb);
	role = CT_SERVICE | state->lb.displaced;
	if (tuple.client_port != packet->source_port)
		role |= is_hairpin(&state->lb.selection) ? CT_MOVED | CT_HAIRPIN : CT_MOVED;
	dnat_tuple(packet, &tuple, role);
	state->is_service_flow = true;
	state->decision.destination = (struct location){};
	packet->is_known = use != KEY_FREE;
	if (packet->is_known)
		return STAGE_CONNTRACK;
	denial = role & CT_HAIRPIN ? NULL : denial_of(ctx, packet, &state->ct);
	return denial ? deny(ctx, state, &denial->info, denial->reason) : STAGE_POLICY;
}

/* Return true if the backend answered a SYN from TIME_WAIT, and the client's RST has ended that
 * state. The client repeats its SYN at once, but would wait a second if another backend did the
 * same. */
static __always_inline bool has_ended_time_wait(const struct ct_entry *backend)
{
	return backend && initiator_of(backend)->tcp_flags & TCP_RST &&
	       responder_of(backend)->tcp_flags == TCP_ACK;
}

/* Merge a service entry into its backend entry, and mark a TCP connection as reset unless it
 * `keeps_backend`. Returns the use of the backend entry's key. A SYN on a connection that is
 * closing, or has no backend entry, gets KEY_TAKEN, so that it selects a backend again. */
__noinline enum key_use resume_flow(const struct packet *packet, const struct lb_context *lb,
				    struct ct_lookup *lookup, __u32 keeps_backend)
{
	enum key_use use = probe_backend_key(packet, lb, lookup);
	struct ct_entry *service, *backend;

	if (!packet || !lb || !lookup)
		return KEY_TAKEN;
	if (use == KEY_CLOSED && has_ended_time_wait(lookup_flow(packet, &lookup->key)))
		return use;
	service = lookup_flow(packet, &lb->service.key);
	backend = use == KEY_OWN ? lookup_flow(packet, &lookup->key) : NULL;
	barrier_var(backend);
	if (backend) {
		if (service)
			merge_counters(service, backend);
		if (!keeps_backend && packet->protocol == IPPROTO_TCP)
			backend->state |= CT_RESET;
	}
	return is_syn(packet) && (!backend || backend->state & ~CT_DNS) ? KEY_TAKEN : use;
}

/* Select the backend and the client port of a flow that has none. */
static __always_inline enum stage select_backend(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet = &state->packet;
	struct lb_context *lb = &state->lb;
	enum key_use use;
	int verdict;

	if (lb->displaced) {
		lb->selection.backend.address = packet->destination;
		lb->selection.backend.port = packet->destination_port;
	} else if (may_open_flow(packet) || !recover_backend(packet, lb, &state->ct)) {
		verdict = choose_backend(&lb->selection);
		if (verdict)
			return reject_pod(ctx, state, verdict,
					  lb->selection.frontend.flags & FRONTEND_REJECTS);
		lb->is_new_backend = true;
	}
	use = find_client_port(packet, lb, &state->ct);
	if (use != KEY_OWN && !may_open_flow(packet)) /* a connection that has lost both entries */
		return reject_pod(ctx, state, -DROP_NO_BACKEND, true);
	if (use == KEY_TAKEN)
		return reject_pod(ctx, state, -DROP_NAT_NO_PORT, false);
	return dnat_to_selected(ctx, state, use);
}

/* Delete the entry that the packet's own tuple matches, and treat the packet as one of a new flow.
 */
static __always_inline void restart_flow(struct pipeline *state)
{
	const struct ct_key *key = &state->lb.service.key;

	delete_flow(&state->packet, key, lookup_flow(&state->packet, key));
	state->ct = state->lb.service;
	state->packet.is_known = false;
}

/* Apply a frontend's local redirect to a pod's packet; returns false if it must not be translated.
 * An established connection keeps its backend, also one that takes no new flows. */
__noinline bool redirect_pod(const struct packet *packet, struct lb_context *lb)
{
	if (!packet || !lb)
		return false;
	lb->selection.client = packet->source;
	return (lb->has_service_entry && !may_open_flow(packet)) || follow_redirect(&lb->selection);
}

/* Find the frontend that a pod's packet goes to. Only a node's address can have a NodePort, and the
 * policy stage needs the location anyway, so most packets are spared that lookup. */
static __always_inline bool find_pod_frontend(struct pipeline *state)
{
	struct location *destination = &state->decision.destination;

	if (find_exact_frontend(&state->lb.selection))
		return !(state->lb.selection.frontend.flags &
			 (FRONTEND_HAS_REDIRECT | FRONTEND_ONLY_REDIRECT)) ||
		       redirect_pod(&state->packet, &state->lb);
	locate_destination(&state->packet, destination);
	return (destination->identity == IDENTITY_HOST || is_remote_node(destination->identity)) &&
	       find_node_frontend(&state->lb.selection);
}

__noinline enum stage stage_service(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	bool is_served, keeps_backend;
	struct lb_context *lb;
	enum key_use use;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	lb = &state->lb;
	lb->displaced = lb->has_service_entry = lb->is_valid = lb->is_new_backend = 0;
	copy_words(&lb->service, &state->ct, sizeof(state->ct));
	if ((packet->is_known || !may_open_flow(packet)) &&
	    !load_service_entry(packet, &state->ct, lb, ctx->ifindex))
		return STAGE_POLICY;
	lb->selection.to = (struct frontend_key){packet->destination, packet->destination_port,
						 packet->protocol, false};
	is_served =
	    lb->displaced || (lb->is_valid && !may_open_flow(packet)) || find_pod_frontend(state);
	/* The policy stage drops a packet with a forged source. */
	if ((!is_served && !lb->has_service_entry) ||
	    locate_source(ctx, packet, &state->decision.source))
		return STAGE_POLICY;
	lb->selection.client = packet->source;
	lb->selection.client_port = packet->source_port;
	lb->selection.is_provisional = true;
	if (lb->has_service_entry) {
		keeps_backend = lb->displaced || lb->is_valid ||
				(is_served && keeps_flows(&lb->selection.backend));
		use = resume_flow(packet, lb, &state->ct, keeps_backend);
		if (packet->protocol == IPPROTO_UDP && use == KEY_OWN && !lb->displaced &&
		    needs_new_backend(ctx, packet, &state->ct.key, &lb->selection.backend))
			keeps_backend = false;
		if (keeps_backend && use != KEY_TAKEN)
			return dnat_to_selected(ctx, state, use);
		if (!may_open_flow(packet))
			return reject_pod(ctx, state, -DROP_NO_BACKEND, true);
	}
	if (!is_served || (packet->is_known && !lb->has_service_entry && !lb->displaced))
		restart_flow(state);
	return is_served ? select_backend(ctx, state) : STAGE_POLICY;
}

__noinline enum stage stage_service_entry(struct __sk_buff *ctx, struct pipeline *state)
{
	if (!state)
		return STAGE_DONE;
	if (state->packet.protocol == IPPROTO_UDP)
		record_socket(ctx, &state->packet, &state->ct.key);
	update_service_entry(&state->packet, &state->lb, &state->ct.key, &state->new_entry);
	return STAGE_DONE;
}
