#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# image.sh PACKAGE.deb PYTHON: builds the container image pyxdp-gossip from a minimal Debian and the
# package of `make deb`. The image is tagged `latest`, and with the version up to its "+". PYTHON's
# pip adds the extra `kubernetes`, which the package lacks.
#
# The script needs root, buildah and debootstrap, but no daemon or registry. Run it on the Debian
# release for which the package was built.
set -eu

package=$1 python=$2
version=$(dpkg-deb --field "$package" Version)
release=$(. /etc/os-release && echo "$VERSION_CODENAME")

container=$(buildah from scratch)
trap 'exit 1' HUP INT TERM
trap 'buildah rm "$container" > /dev/null' EXIT
root=$(buildah mount "$container")
debootstrap --variant=minbase --include=python3 "$release" "$root"
cp "$package" "$root/package.deb"
chroot "$root" dpkg --install /package.deb
extra=$("$python" -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))
	["project"]["optional-dependencies"]["kubernetes"])')
# pip selects dependencies for the Python that runs it, even with --python-version.
"$python" -m pip --python "$root/usr/bin/python3" install -qq --no-compile --only-binary=:all: \
	--target="$root/usr/lib/pyxdp-gossip" $extra
chroot "$root" python3 -m compileall -q /usr/lib/pyxdp-gossip
rm -r "$root/package.deb" "$root/var/cache/apt" "$root/var/lib/apt/lists"

# As in the systemd unit, SIGHUP stops the agent and leaves its BPF programs attached.
buildah config --entrypoint '["pyxdp-gossip"]' --stop-signal SIGHUP "$container"
buildah commit "$container" "pyxdp-gossip:${version%%+*}"
buildah tag "pyxdp-gossip:${version%%+*}" pyxdp-gossip:latest
