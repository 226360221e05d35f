/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Responses to packets that egress policy denies, so that the sender does not wait for a timeout.
 *
 * A SYN gets a RST, and other protocols get the ICMP error "administratively prohibited". An ICMP
 * error would not end a connect(): it arrives while that call still has the socket locked, so Linux
 * only notes it (tcp_v4_err()) and repeats the SYN after a second. Other TCP segments get no
 * response, because their connection continues if policy allows it again. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/emit/icmp_error.h"
#include "lib/emit/reject.h"
#include "lib/parse/l4.h"
#include "lib/trace/budget.h"
#include "lib/trace/event.h"
#include "maps/metrics.h"
#include "maps/policy.h"

#define ICMP_PROHIBITED  13 /* RFC 1812, 5.2.7.1 */
#define ICMP6_PROHIBITED 1  /* RFC 4443, 3.1 */

/* Return true if responses are on, and the sender's own egress rules have caused a drop. */
static __always_inline bool wants_deny_response(const struct event_info *info, __u32 reason)
{
	return deny_response_rate && info->direction == POLICY_EGRESS && !info->is_reply &&
	       (reason == DROP_POLICY_DENIED || reason == DROP_DENIED_BY_RULE);
}

/* Return true if a device has the credit for a response, and spend it if `spends`. The bucket is
 * the device's event budget for XDP, which emits no events. Racing CPUs may spend the same credit.
 */
static __always_inline bool has_response_credit(__u32 ifindex, bool spends)
{
	struct event_budget *budget = budget_of(ifindex, HOOK_XDP);
	__u32 credit;

	if (!budget)
		return false;
	refill(budget, coarse_now(), deny_response_rate, deny_response_rate);
	credit = *(volatile __u32 *)&budget->credit;
	if (credit < ticks_per_second)
		return false;
	if (spends)
		budget->credit = credit - ticks_per_second;
	return true;
}

/* Rewrite a denied packet into the response from its destination, and charge it to device
 * `ifindex`. The packet must be untranslated, and already counted as dropped. Returns true if the
 * frame now has a response, which the caller sends back. */
static __always_inline bool write_deny_response(struct __sk_buff *ctx, const struct packet *packet,
						__u32 ifindex)
{
	struct icmp_error error = {.type = ICMP_DEST_UNREACH, .code = ICMP_PROHIBITED};

	if (packet->is_error || packet->fragment == FRAGMENT_LATER ||
	    is_martian(&packet->destination) ||
	    (packet->protocol == IPPROTO_TCP && !is_syn(packet)) ||
	    !has_response_credit(ifindex, true))
		return false;
	if (packet->protocol == IPPROTO_TCP)
		return reject(ctx, packet);
	if (packet->family == 6)
		error = (struct icmp_error){.type = ICMP6_DEST_UNREACH, .code = ICMP6_PROHIBITED};
	return swap_macs(ctx) && !write_error(ctx, packet, &packet->destination, &error);
}
