// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
/*
 * Builds the XDP program without header prediction, and a program with nothing else.
 */
#include "bpf/lib/header_prediction.h"

SEC("xdp")
int only_predict(struct xdp_md *ctx)
{
	return predict_from_router(ctx) == XG_NO_VERDICT ? XDP_DROP : XDP_PASS;
}

#define predict_from_router(...) XG_NO_VERDICT
#define predict_from_peer(...) XG_NO_VERDICT
#include "bpf/redirect.bpf.c"
