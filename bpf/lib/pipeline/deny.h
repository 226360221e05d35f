/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Deny stage: tell a pod that its egress policy has dropped a packet (lib/emit/deny.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/mark.h"
#include "lib/emit/deny.h"
#include "lib/lb/translate.h"
#include "lib/pipeline/stage.h"

/* The response bypasses the pod's ingress policy. A proxy that sends for the pod gets none. */
__noinline enum stage stage_deny(struct __sk_buff *ctx, struct pipeline *state)
{
	if (!state)
		return STAGE_DONE;
	undo_dnat_tuple(&state->packet);
	if (state->packet.is_from_envoy || ctx->mark == MARK_UPSTREAM ||
	    !write_deny_response(ctx, &state->packet, ctx->ifindex))
		return done(state, TC_ACT_SHOT);
	bpf_skb_change_type(ctx, PACKET_HOST);
	return done(state, bpf_redirect_peer(ctx->ifindex, 0));
}
