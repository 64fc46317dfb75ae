#!/bin/bash
# Boots machines with systemd-nspawn at 10.0.0.1, 10.0.0.2, …, until its input ends. hosts.py starts it in its own
# namespaces for mounts, network and processes, so all of this disappears with it.
#
# Usage: hosts.sh COUNT ROOT WHEELS SCRATCH CGROUP…
set -eu
count=$1 root=$2 wheels=$3 scratch=$4
shift 4

mount -t tmpfs tmpfs /run
ip link add bridge type bridge
ip link set bridge up
for n in $(seq "$count"); do
    ip netns add "h$n"
    ip link add "h$n" type veth peer name eth0 netns "h$n"
    ip link set "h$n" master bridge up
    ip -netns "h$n" address add "10.0.0.$n/24" dev eth0
    ip -netns "h$n" link set eth0 up
    ip -netns "h$n" link set lo up

    own=$scratch/h$n
    mkdir -p "$own"/{upper,work,root}
    mount -t overlay overlay -o "lowerdir=$root,upperdir=$own/upper,workdir=$own/work" "$own/root"
    (
        for group in "$@"; do
            mkdir "$group/h$n"
            echo "$BASHPID" > "$group/h$n/cgroup.procs"
        done
        exec systemd-nspawn --boot --directory "$own/root" --machine "h$n" --register=no --keep-unit \
            --link-journal=no --resolv-conf=off --timezone=off --console=passive \
            --network-namespace-path="/run/netns/h$n" --bind-ro="$wheels:/wheels"
    ) < /dev/null &
done
cat
