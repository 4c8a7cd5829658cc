#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# install.sh PACKAGE...: installs Debian packages. Their services are neither started nor enabled,
# because this machine is only used to try pyxdp-gossip.
set -eu

# A package checks the policy before it starts a service, and the preset before it enables a
# service. See invoke-rc.d(8) and systemd.preset(5).
policy=/usr/sbin/policy-rc.d
preset=/run/systemd/system-preset/00-pyxdp-gossip.preset
wait_max_s=900
pause_s=2

without_services() (
	trap 'exit 1' HUP INT TERM
	trap 'rm -f "$preset"' EXIT
	mkdir -p "${preset%/*}" && echo 'disable *' > "$preset" || exit
	if [ ! -e "$policy" ]; then # An administrator's existing policy is left in place.
		trap 'rm -f "$preset" "$policy"' EXIT
		printf '#!/bin/sh\nexit 101\n' > "$policy" && chmod 755 "$policy" || exit
	fi
	"$@"
)

# Repeats a command while another process holds one of apt's locks, as on a newly booted server.
# apt's own DPkg::Lock::Timeout covers neither the package lists nor the downloads.
when_unlocked() {
	waited_s=0
	while :; do
		output=$("$@" 2>&1) && status=0 || status=$?
		case $output in *"E: Could not get lock"*) ;; *) break ;; esac
		[ $waited_s -lt $wait_max_s ] || break
		[ $waited_s -gt 0 ] || echo "apt is busy; waiting for up to $wait_max_s s" >&2
		sleep $pause_s
		waited_s=$((waited_s + pause_s))
	done
	[ -z "$output" ] || printf '%s\n' "$output"
	return $status
}

export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 LANGUAGE=
# A third party's source may fail. If a needed one does, the installation reports that.
when_unlocked apt-get update -q || true
# This waits for dpkg without the policy, which would keep a running upgrade from restarting its
# services.
when_unlocked apt-get check -q
when_unlocked without_services apt-get install -q -y --no-install-recommends "$@"
