/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Builds the entry program for an interface without a dispatcher.
 *
 * The entry has the name of the real program, because all releases recognize an agent by the name
 * of the interface's program.
 */
#define xg_entry xg_redirect
#include "bpf/dispatcher_entry.bpf.c"
