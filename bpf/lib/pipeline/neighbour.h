/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Neighbour stage: ARP and neighbour discovery of pods, and their packets that cannot be parsed. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/emit/arp.h"
#include "lib/emit/ndp.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/pipeline/stage.h"
#include "maps/metrics.h"

/* Return true if a frame is ARP. This is not inlined, because the compiler would reuse frame
 * pointers that the verifier has invalidated. */
static __noinline bool is_arp(struct __sk_buff *ctx)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	return ethernet && ethernet->h_proto == bpf_htons(ETH_P_ARP);
}

/* Answer a pod's request for its gateway, let the host resolve a pod, and drop all other packets
 * with the verdict of the parser. */
__noinline enum stage stage_neighbour(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	verdict = state->parse_verdict;
	if (packet->hook == HOOK_TO_POD) {
		if ((verdict == -DROP_UNKNOWN_L3 && is_arp(ctx)) ||
		    (verdict == -DROP_UNKNOWN_ICMP_TYPE && is_solicitation_for_pod(ctx, packet)))
			return done(state, TC_ACT_OK);
	} else if (is_arp(ctx)) {
		verdict = handle_arp(ctx);
	} else if (verdict == -DROP_UNKNOWN_ICMP_TYPE && is_neighbour_discovery(packet) &&
		   !is_autoconfiguration(packet)) {
		verdict = handle_ndp(ctx, packet);
	}
	return conclude(ctx, state, verdict);
}
