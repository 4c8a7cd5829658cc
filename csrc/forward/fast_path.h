/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Encapsulates ordinary strays on the fast path of the pipeline's last stage.
 *
 * Nearly all frames that match the header pattern (header_match.h) are strays. The loop that writes
 * their outer headers is compiled once for each header layout (encapsulation, outer IP version and
 * VLAN tag), so that the compiler can treat the layout as a constant.
 *
 * Only forward.c includes this file.
 */
#ifndef XG_FAST_PATH_H
#define XG_FAST_PATH_H

#include "forward/pipeline.h"
#include "packet/decide.h"

/* The prefetch distance of the send stage, in frames. Each frame was already prefetched during
 * parsing, but its cache lines may have left the L1 cache since then. */
#define WRITE_DISTANCE 4u

/* A copy of the forwarder's fields that send_layout() reads. The copy is passed by value, so the
 * compiler need not reload the fields after each store to a frame. */
struct view {
	const struct xg_owner_state *owners;
	const struct xg_template *templates;
	uint32_t template_count;
	uint16_t host;
};

/* Returns the header template for the owner of a frame that matched the header pattern. Returns
 * NULL if the frame is not a stray or the owner has no template.
 *
 * xg_decide() is given a dummy TCP segment instead of the real packet. That is safe because a
 * matched frame is a UDP datagram or a TCP segment without SYN, and xg_decide() recognises strays
 * in the same way for both. */
static inline const struct xg_template *stray_headers(const struct view *view, __u64 meta)
{
	static const struct xg_packet segment = {
		.family = 4, .protocol = XG_PROTO_TCP, .tcp_flags = XG_TCP_ACK,
	};
	uint32_t index;

	if (xg_decide(&segment, meta, view->host) != XG_DECIDE_STRAY)
		return NULL;
	index = xg_owner_load(&view->owners[xg_meta_owner(meta)]).template_index;
	if (index == XG_NO_TEMPLATE || index >= view->template_count)
		return NULL;
	return &view->templates[index];
}

/* Returns the header layout for the first stray of the run. In most POPs, all strays have the same
 * layout. Returns 0 in the cases that the fast path does not handle:
 *   - The run has no stray.
 *   - The service uses QUIC, where a connection id may name a different host than the table does.
 *   - The service is in observe mode. */
static __u64 layout_of(const struct view *view, const struct half *half, const struct run *run)
{
	if (run->service->flags & (XG_SERVICE_QUIC | XG_SERVICE_OBSERVE))
		return 0;
	for (uint32_t k = 0; k < run->count; k++) {
		const struct xg_template *headers = stray_headers(view, metas_of(half, run)[k]);

		if (headers)
			return xg_template_layout(headers);
	}
	return 0;
}

/* Leaves frame `k` of the run to the slow path. The frame skipped parsing, so this function fills
 * in the pipeline state that the parse stage normally sets. */
static void leave_to_slow_path(struct xg_frame *frames, struct pipeline *pipeline,
			       const struct half *half, const struct run *run, uint32_t k)
{
	const uint32_t i = run->frame + k, key = run->key + k;

	clear_result(&frames[i]);
	if (run->family == 4)
		pipeline->packets[i] =
			matched_packet(&half->matched, i % XG_HALF_BURST, &frames[i]);
	else
		xg_parse_frame(frames[i].data, frames[i].data + frames[i].len,
			       &pipeline->packets[i]);
	pipeline->services[i] = run->service;
	pipeline->key_index[i] = (uint8_t)key;
	pipeline->class[i] = CLASS_SERVICE;
}

/* Returns a struct xg_packet with only the fields that the outer headers depend on. `head` is the
 * frame's saved first header word (struct xg_header_words). The flow hash is computed
 * separately. */
static inline struct xg_packet sent_packet(__u64 head, uint8_t family)
{
	return (struct xg_packet){
		.ip_len = (__u16)head_ip_len(head), .tos = (__u8)head_tos(head), .family = family,
		.l3_offset = XG_ETH_LEN,
		.l4_offset = XG_ETH_LEN + (family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN),
	};
}

/* Works like xg_sum_for(). A TCP segment over IPv4 needs only its saved addresses, because the
 * pattern has made all checks. */
XG_INLINE int sum_for_matched(const struct xg_template *headers, const struct xg_frame *frame,
			      const struct xg_packet *packet, __u64 addresses, bool is_tcp4,
			      uint32_t *sum)
{
	if (!is_tcp4 || !(headers->flags & XG_TEMPLATE_SUM))
		return xg_sum_for(headers, frame->data + XG_ETH_LEN, frame->data + frame->len,
				  packet, sum);
	*sum = xg_transport_sum4((__u32)addresses, addresses >> 32, XG_PROTO_TCP,
				 packet->ip_len - XG_IPV4_LEN);
	return 0;
}

/* Encapsulates the run's strays whose template has the given layout, and leaves the other frames to
 * the slow path. Returns the number of encapsulated frames. The last three arguments must be
 * compile-time constants. */
static inline __attribute__((always_inline)) uint32_t
send_layout(const struct view view, struct xg_frame *frames, struct pipeline *pipeline,
	    const struct half *half, const struct run *run,
	    const enum xg_encapsulation encapsulation, const int ipv6, const __u32 l2_len)
{
	const uint32_t outer_len = XG_OUTER_BYTES(encapsulation, ipv6, l2_len);
	const uint32_t first = run->frame % XG_HALF_BURST;
	const __u64 *metas = metas_of(half, run);
	const uint8_t family = run->family;
	const bool is_tcp4 = family == 4 && run->service->protocol == XG_PROTO_TCP;
	uint32_t sent = 0;

	for (uint32_t k = 0; k < run->count; k++) {
		const struct xg_template *headers = stray_headers(&view, metas[k]);
		const struct xg_packet packet = sent_packet(half->matched.heads[first + k], family);
		struct xg_frame *frame = &frames[run->frame + k];
		uint32_t inner_sum = XG_NO_SUM;

		if (!headers ||
		    xg_template_layout(headers) != XG_HEADER_LAYOUT(encapsulation, ipv6, l2_len) ||
		    outer_len - l2_len + packet.ip_len > headers->mtu ||
		    (encapsulation != XG_IPIP &&
		     sum_for_matched(headers, frame, &packet, half->matched.addresses[first + k],
				     is_tcp4, &inner_sum))) {
			leave_to_slow_path(frames, pipeline, half, run, k);
			continue;
		}
		if (k + WRITE_DISTANCE < run->count) {
			prefetch_for_writing(frame[WRITE_DISTANCE].data - 1);
			prefetch_for_writing(frame[WRITE_DISTANCE].data);
		}
		frame->data += XG_ETH_LEN - (int)outer_len;
		xg_template_write(frame->data, headers, &packet, half->hashes[first + k], 0,
				  inner_sum, encapsulation, ipv6, l2_len);
		frame->len += outer_len - XG_ETH_LEN;
		frame->result = (struct xg_result){ .verdict = XG_COUNT_stray_forwarded };
		frame->state.outer_len = outer_len;
		frame->state.family = family;
		frame->state.mark = 0;
		pipeline->class[run->frame + k] = CLASS_SENT;
		sent++;
	}
	return sent;
}

#define TRY(encapsulation, ipv6, l2_len) \
	if (layout == XG_HEADER_LAYOUT(encapsulation, ipv6, l2_len)) \
		return send_layout(*view, frames, pipeline, half, run, encapsulation, ipv6, l2_len);
#define TRY_TAGS(encapsulation, ipv6) \
	TRY(encapsulation, ipv6, XG_ETH_LEN) \
	TRY(encapsulation, ipv6, XG_ETH_LEN + XG_VLAN_LEN)

static uint32_t send_run(const struct view *view, struct xg_frame *frames,
			 struct pipeline *pipeline, const struct half *half, const struct run *run,
			 __u64 layout)
{
	TRY_TAGS(XG_GUE, 0)
	TRY_TAGS(XG_GUE, 1)
	TRY_TAGS(XG_GENEVE, 0)
	TRY_TAGS(XG_GENEVE, 1)
	TRY_TAGS(XG_VXLAN, 0)
	TRY_TAGS(XG_VXLAN, 1)
	TRY_TAGS(XG_IPIP, 0)
	TRY_TAGS(XG_IPIP, 1)
	for (uint32_t k = 0; k < run->count; k++)
		leave_to_slow_path(frames, pipeline, half, run, k);
	return 0;
}

#undef TRY
#undef TRY_TAGS

/* Runs the fast path over a half burst. Returns how many frames it encapsulated and counted. */
static uint32_t send_runs(struct xg_forwarder *forwarder, struct xg_frame *frames,
			  struct pipeline *pipeline, struct half *half)
{
	const struct view view = {
		forwarder->owners, forwarder->templates, forwarder->template_count,
		forwarder->host,
	};
	bool is_hashed = false;
	uint32_t sent = 0;

	for (uint32_t i = 0; i < half->run_count; i++) {
		const __u64 layout = layout_of(&view, half, &half->runs[i]);

		if (layout && !is_hashed)
			xg_hash_flows(xg_session_burst_preferred(), &half->matched, half->hashes);
		is_hashed |= layout != 0;
		sent += send_run(&view, frames, pipeline, half, &half->runs[i], layout);
	}
	forwarder->counters[XG_COUNT_stray_forwarded] += sent;
	return sent;
}

#endif
