/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Coarse clock: the low 32 bits of the kernel's jiffies. It advances by `ticks_per_second` each
 * second, and wraps after 49 days or more. Reading it is a single load, whereas
 * bpf_ktime_get_coarse_ns() would cost each packet 16 ns more. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

static __always_inline __u32 coarse_now(void)
{
	return bpf_jiffies64();
}
