/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Branch hints, so that the compiler lays out the code for established flows without jumps. */
#pragma once

#ifndef likely /* libbpf defines both since version 1.6 */
#define likely(claim)   __builtin_expect(!!(claim), 1)
#define unlikely(claim) __builtin_expect(!!(claim), 0)
#endif
