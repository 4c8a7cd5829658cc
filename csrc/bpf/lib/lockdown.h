/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lets the programs load on a kernel whose memory they may not read.
 */
#ifndef XG_BPF_LOCKDOWN_H
#define XG_BPF_LOCKDOWN_H

#include <linux/types.h>
#include <bpf/bpf_helpers.h>

/* Whether the program may call bpf_probe_read_kernel(). The loader clears this flag if the kernel
 * is locked down to "confidentiality". Such a kernel rejects every program that may call
 * bpf_probe_read_kernel(). The flag is a constant, so when it is clear the verifier removes those
 * calls as dead code. */
const volatile __u8 may_read_kernel SEC(".rodata.lockdown") = 1;

#endif
