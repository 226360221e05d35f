/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Stages of the general path, and the state that they pass on.
 *
 * A stage is a global function that only an entry point calls. Stages do not call each other, so
 * each has nearly the whole stack, and the verifier checks each once. A stage returns the stage
 * that the packet needs next. An entry point lists its stages in order, and run_stage() skips the
 * others.
 *
 * The stages are linked into the program that uses them. Replacing that program replaces all of its
 * stages atomically, and there is no tail call map to keep pinned. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/ct/key.h"
#include "lib/ct/proxied.h"
#include "lib/emit/deny.h"
#include "lib/lb/context.h"
#include "lib/lookup/route.h"
#include "lib/nat/mapping.h"
#include "lib/nat/masquerade.h"
#include "lib/nodeport/table.h"
#include "lib/policy/decision.h"
#include "lib/policy/host.h"
#include "lib/scratch/dns.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/next_hop.h"

enum stage {
	STAGE_DONE, /* `action` is the packet's TC action */
	STAGE_NEIGHBOUR,
	STAGE_DNS_PROXY,
	STAGE_ENVOY,
	STAGE_REVERSE_NAT,
	STAGE_ORIGIN,
	STAGE_NODEPORT,
	STAGE_NODEPORT_NEW,
	STAGE_COPY_ERROR,
	STAGE_NODEPORT_TUNNEL,
	STAGE_EGRESS_REPLY,
	STAGE_HOST,
	STAGE_CONNTRACK,
	STAGE_HOST_NAT,
	STAGE_SERVICE,
	STAGE_POLICY,
	STAGE_STORE,
	STAGE_DNS,
	STAGE_FORWARD,
	STAGE_RESET,
	STAGE_DENY,
	STAGE_SERVICE_ENTRY,
	STAGE_SNAT,
	STAGE_NODEPORT_REPLY,
	STAGE_MASQUERADE,
	STAGE_HOST_TO_TUNNEL,
};

/* State of one packet. It is too large for the stack, so it is in a per-CPU map. Programs do not
 * interrupt each other on a CPU. Only begin_pipeline() looks it up, and every function gets the
 * parts that it uses as arguments. */
struct pipeline {
	/* Reset for each packet by begin_pipeline(). */
	struct packet packet;
	__s32 parse_verdict;        /* 0, or why the packet could not be parsed */
	__be16 nat_port;            /* reverse NAT: the destination port before the translation */
	__u8 is_reply_fragment : 1; /* reverse NAT: this is a first fragment; see `nat_port` */
	__u8 had_lb_option : 1;     /* an LB option was accepted and removed */
	__u8 is_service_flow : 1;   /* the service stage translated the tuple; `lb` is valid */
	__u8 has_mapping : 1;       /* the SNAT stage found a mapping that it could not use */
	__u8 is_error_copy : 1;     /* another node passed this ICMP error on */
	__u8 is_upstream : 1;       /* the flow has CT_UPSTREAM */
	__u8 is_for_proxy : 1;      /* the DNS proxy replaces the next hop */
	__u8 is_withheld : 1;       /* a probe replaces the segment; see write_probe() */
	__u8 event : 6;             /* enum event_kind that the forward stage emits; 0: none */
	__u8 is_from_router : 1;    /* the source is behind a router pod */
	__u8 is_untracked : 1;      /* a RST passes without an entry; see reset_midway() */

	/* Each of these members is valid after the stage in its comment has written it. */
	__s32 action;               /* the last stage */
	struct ct_lookup ct;        /* conntrack; the service stage translates it */
	struct next_hop next_hop;   /* conntrack or policy */
	struct event_info info;     /* conntrack or policy */
	struct decision decision;   /* cleared by conntrack, filled by service and policy */
	struct lb_context lb;       /* service */
	struct address nat_address; /* reverse NAT: the destination before the translation */
	struct ct_entry new_entry;  /* policy; the service entry stage reuses it */
	struct packet fragment;     /* save_fragment(): a fragment as it arrived */

	/* Working memory within one stage: no stage reads what another left here. */
	struct nodeport_context nodeport;
	struct nat_request nat_request;
	struct nat_target nat_target;
	struct route route;
	struct event_info saved_info;
	struct host_decision host;
};

_Static_assert(sizeof(struct pipeline) <= sizeof(struct dns_context), "it is in cilia_workspace");

/* Return the state for a new packet at a hook. NULL is impossible, but the verifier needs a check.
 */
static __always_inline struct pipeline *begin_pipeline(__u32 hook)
{
	__u32 index = PIPELINE_SCRATCH;
	struct pipeline *state = bpf_map_lookup_elem(&cilia_workspace, &index);

	if (!state)
		return NULL;
	for (__u32 i = 0; i < offsetof(struct pipeline, action) / 8; i++)
		((__u64 *)state)[i] = 0;
	state->packet.hook = hook;
	return state;
}

_Static_assert(offsetof(struct pipeline, action) % 8 == 0, "the state is reset in words");

/* Run `function` if `*next` is `stage`, and store the stage that it asks for. */
static __always_inline void run_stage(struct __sk_buff *ctx, struct pipeline *state,
				      enum stage *next, enum stage stage,
				      enum stage (*function)(struct __sk_buff *, struct pipeline *))
{
	if (*next == stage)
		*next = function(ctx, state);
}

/* Return the TC action of a packet. One that still needs a stage is dropped, so a program that
 * lacks a stage cannot let a packet bypass it. */
static __always_inline int end_pipeline(struct __sk_buff *ctx, const struct pipeline *state,
					enum stage next)
{
	return next == STAGE_DONE ? state->action
				  : drop(ctx, &state->packet, NULL, -DROP_MISSING_STAGE);
}

/* Return the next stage of an allowed packet, by the enum ct_state of its flow. */
static __always_inline enum stage stage_after_policy(struct pipeline *state, __u32 flow_state)
{
	if (likely(!(flow_state & CT_DNS)))
		return STAGE_FORWARD;
	state->is_upstream = !!(flow_state & CT_UPSTREAM);
	return STAGE_DNS;
}

/* End the pipeline with a TC action, for a packet that is already counted or is not Cilia's. */
static __always_inline enum stage done(struct pipeline *state, int action)
{
	state->action = action;
	return STAGE_DONE;
}

/* End the pipeline with a verdict, and count the packet. TC_ACT_SHOT means that the packet was
 * already dropped and counted. */
static __always_inline enum stage conclude(struct __sk_buff *ctx, struct pipeline *state,
					   int verdict)
{
	if (verdict < 0)
		return done(state, drop(ctx, &state->packet, NULL, verdict));
	return done(state,
		    verdict == TC_ACT_SHOT ? verdict : forwarded(ctx, &state->packet, verdict));
}

static __always_inline enum stage drop_and_reset(struct __sk_buff *ctx, struct pipeline *state,
						 int verdict)
{
	drop(ctx, &state->packet, &state->info, verdict);
	return STAGE_RESET;
}

/* Drop a packet that policy has not allowed, and respond if it is a pod's denied egress. */
static __always_inline enum stage deny(struct __sk_buff *ctx, struct pipeline *state,
				       const struct event_info *info, __u32 reason)
{
	state->action = drop(ctx, &state->packet, info, -(int)reason);
	return wants_deny_response(info, reason) && state->packet.hook == HOOK_FROM_POD
		   ? STAGE_DENY
		   : STAGE_DONE;
}

/* Drop a packet of a denied flow. A local client of Envoy also gets a RST, because it would
 * otherwise hang after its server pod is deleted: policy denies the deleted pod's address, and so
 * Envoy's FIN. For the same reason, it gets a probe in place of Envoy's segments. */
static __always_inline enum stage drop_denied(struct __sk_buff *ctx, struct pipeline *state,
					      const struct ct_entry *entry)
{
	enum stage next = deny(ctx, state, &state->info, entry->reason);

	if (state->info.is_reply && state->packet.is_from_envoy &&
	    next_hop_of(responder_of(entry)).kind == NEXT_HOP_POD) {
		state->next_hop = next_hop_of(responder_of(entry));
		state->is_withheld = true;
		state->event = 0;
		return STAGE_FORWARD;
	}
	return is_proxy_side(responder_of(entry)) && !state->info.is_reply &&
		       state->packet.hook == HOOK_FROM_POD
		   ? STAGE_RESET
		   : next;
}
