#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# install.sh PACKAGE...: installs Debian packages. Their services are neither started nor enabled,
# because this machine is only used to try pyxdp-gossip.
set -eu

# A package checks the policy before it starts a service, and the preset before it enables a
# service. See invoke-rc.d(8) and systemd.preset(5).
policy=/usr/sbin/policy-rc.d
preset=/run/systemd/system-preset/00-pyxdp-gossip.preset

trap 'exit 1' HUP INT TERM
trap 'rm -f "$preset"' EXIT
mkdir -p "${preset%/*}"
echo 'disable *' > "$preset"
if [ ! -e "$policy" ]; then # An administrator's existing policy is left in place.
	trap 'rm -f "$preset" "$policy"' EXIT
	printf '#!/bin/sh\nexit 101\n' > "$policy"
	chmod 755 "$policy"
fi

export DEBIAN_FRONTEND=noninteractive
apt-get update -q
apt-get install -q -y --no-install-recommends "$@"
