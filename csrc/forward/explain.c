// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs one frame through the forwarder's pipeline, which is compiled here with tracing enabled.
 */
#define XG_TRACING 1

#include "forward/explain.h"

#include "forward/lookup_stage.h"
#include "forward/parse_stage.h"
#include "forward/send_stage.h"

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
	struct pipeline pipeline = { .count = 1, .pattern.len = NO_PATTERN };
	struct half *half = &pipeline.halves[0];

	out->step_count = 0;
	out->has_packet = out->is_tunnel = 0;
	traced.explanation = out;
	traced.counters = counters;
	if (kernel != XG_KERNEL_NOT_QUERIED)
		traced.kernel = kernel;
	follow_tables(&traced);
	parse_half(&traced, frame, 0, 1, &pipeline, half);
	plan_half(&traced, half);
	probe_half(&traced, half);
	finish_half(&traced, half);
	send_frame(&traced, frame, 0, &pipeline, half);
	if (is_observed(frame->result.verdict))
		xg_trace(&traced, XG_STEP_observes, 0, 0);
}
