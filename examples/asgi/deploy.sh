#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# Restarts this host's application without failing a connection. Run it on one host after the other.
set -e

# The command fails if no other host serves. `node.drain()` would not check that.
if ! pyxdp-gossip drain --wait --deadline 600; then
	pyxdp-gossip undrain
	exit 1
fi
systemctl restart app
curl -fs --noproxy '*' --retry 120 --retry-delay 1 --retry-all-errors -m 5 http://127.0.0.1/ ||
	{ echo "the application does not answer, so this host stays drained" >&2; exit 1; }
pyxdp-gossip undrain
