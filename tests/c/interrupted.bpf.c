// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
/*
 * Splits the XDP program's path for a miss in two, so that a test can act as the agent in between.
 */
#include "bpf/lib/flood.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct found);
} looked_up SEC(".maps");

static __always_inline struct xg_service *parse(struct xdp_md *ctx, struct xg_packet *packet)
{
	if (xg_parse_frame((void *)(long)ctx->data, (void *)(long)ctx->data_end, packet))
		return NULL;
	return service_at(packet->destination_be, packet->destination_port_be, packet->protocol);
}

/* Looks up the frame's session, and keeps the result. */
SEC("xdp")
int before(struct xdp_md *ctx)
{
	struct xg_packet packet = {};
	struct xg_service *service = parse(ctx, &packet);
	struct found found = {};
	__u32 zero = 0;

	if (!service)
		return XDP_ABORTED;
	found.hash = session_hash(&packet, service->slot);
	find_session(&packet, service->slot, &found);
	return bpf_map_update_elem(&looked_up, &zero, &found, BPF_ANY) ? XDP_ABORTED : XDP_PASS;
}

/* Handles the frame as a miss with the kept result, and counts the verdict. */
SEC("xdp")
int after(struct xdp_md *ctx)
{
	struct xg_packet packet = {};
	struct xg_service *service = parse(ctx, &packet);
	struct xg_config *cfg = the_config();
	__u32 zero = 0;
	struct found *found = bpf_map_lookup_elem(&looked_up, &zero);

	if (!service || !cfg || !found)
		return XDP_ABORTED;
	count_verdict(flood_miss(ctx, cfg, &packet, service, found));
	return XDP_PASS;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
