# SPDX-License-Identifier: BSD-2-Clause
# reaper.sh CGROUP FOLDER: removes a cluster when standard input ends, which it also does if the
# test's process is killed. The cluster's namespaces begin with the name of its cgroup.
set -eu
cgroup=$1 folder=$2

cat > /dev/null
until grep -q 'populated 0' "$cgroup/cgroup.events"; do
	echo 1 > "$cgroup/cgroup.kill"
	sleep 0.05
done
find "$cgroup" -type d -delete
find /run/netns -name "${cgroup##*/}-*" -printf 'netns delete %f\n' | ip -batch -
rm -rf --one-file-system "$folder"
