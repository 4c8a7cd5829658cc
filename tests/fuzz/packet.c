// SPDX-License-Identifier: BSD-2-Clause
/* Fuzzes the parser and the forwarder with arbitrary frames, to find out-of-bounds accesses. */
#include "forward_world.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static struct xg_forwarder f;
	struct xg_packet packet = { 0 };
	struct xg_frame frame;
	uint8_t *block;

	if (!f.templates) {
		f = make();
		f.can_fragment = 1;
	}
	f.spare_frames = UINT32_MAX;
	if (size < 1 || size > FRAME_MAX)
		return 0;
	/* The first byte is the size of the headroom. */
	frame = place(data + 1, (uint32_t)size - 1, data[0], &block);
	if (xg_parse_frame(frame.data, frame.data + frame.len, &packet) == XG_PARSE_OK)
		assert(packet.l3_offset < frame.len && packet.l4_offset <= frame.len);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.data >= block && frame.data + frame.len <= block + data[0] + size - 1);
	while (frame.result.fragments) {
		uint8_t out[XG_TEMPLATE_BYTES + MTU];
		struct xg_frame piece = { .data = out + XG_TEMPLATE_BYTES, .len = MTU,
					  .headroom = XG_TEMPLATE_BYTES };

		assert(xg_forward_fragment(&f, &frame, &piece) == 0);
		assert(piece.len <= XG_ETH_LEN + XG_VLAN_LEN + MTU);
	}
	free(block);
	return 0;
}
