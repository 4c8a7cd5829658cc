/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Explains, step by step, how the forwarder reaches its verdict for a frame.
 *
 * The real forwarder code handles the frame and records its steps (trace.h). This is a diagnostic
 * for operators, and handles one frame at a time. No thread may write the tables during a call.
 */
#ifndef XG_EXPLAIN_H
#define XG_EXPLAIN_H

#include "forward/steps.h"

/* Processes the frame as xg_forward_burst() does and records the steps, but updates no counter.
 * `kernel` says whether the local kernel has a socket for the frame's session. If `kernel` is
 * XG_KERNEL_NOT_QUERIED, forwarder->kernel is used instead. */
void xg_explain(const struct xg_forwarder *forwarder, struct xg_frame *frame,
		enum xg_kernel_lookup kernel, struct xg_explanation *explanation);

#endif
