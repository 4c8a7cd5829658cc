// SPDX-License-Identifier: BSD-2-Clause
/* Searches for a frame on which the path for plain frames and the general path differ. */
#include "both_paths.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* The input has the settings, a byte for the headroom, and the frame. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static struct xg_forwarder f;
	struct sample sample;

	if (!f.templates)
		f = make();
	if (size <= SETTINGS || size > FRAME_MAX)
		return 0;
	apply_settings(&f, data);
	sample = (struct sample){ data + SETTINGS + 1, size - SETTINGS - 1, data[SETTINGS], 0 };
	assert_paths_agree(&f, &sample, 1);
	return 0;
}
