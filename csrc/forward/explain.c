// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs one frame through the forwarder, which is compiled here with tracing enabled.
 */
#define XG_TRACING 1

#include "forward/explain.h"

#include "forward/dispatch.h"

static int is_observed(uint32_t verdict)
{
	return verdict == XG_COUNT_observed_stray || verdict == XG_COUNT_observed_miss ||
	       verdict == XG_COUNT_observed_icmp || verdict == XG_COUNT_observed_drop;
}

void xg_explain(const struct xg_forwarder *forwarder, struct xg_frame *frame,
		enum xg_kernel_lookup kernel, struct xg_explanation *out)
{
	struct xg_forwarder traced = *forwarder;
	/* The trace counts into this scratch array, so the real counters do not change. */
	__u64 counters[XG_COUNTERS] = { 0 };

	out->step_count = 0;
	out->has_packet = out->is_tunnel = 0;
	traced.explanation = out;
	traced.counters = counters;
	if (kernel != XG_KERNEL_NOT_QUERIED)
		traced.kernel = kernel;
	forward_frames(&traced, frame, 1);
	if (is_observed(frame->result.verdict))
		xg_trace(&traced, XG_STEP_observes, 0, 0);
}
