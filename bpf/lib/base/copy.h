/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Copy of a large struct. For an assignment, clang loads all words first and spills them to the
 * stack. */
#pragma once

#include <linux/types.h>
#include <bpf/bpf_helpers.h>

/* Copy `bytes`, a constant multiple of 8, between aligned objects, in ascending order. */
static __always_inline void copy_words(void *to, const void *from, __u32 bytes)
{
#pragma unroll
	for (__u32 i = 0; i < bytes / 8; i++)
		((volatile __u64 *)to)[i] = ((const volatile __u64 *)from)[i];
}
