#!/bin/bash
# Runs containerd, the kubelet, kube-proxy and dnsmasq in a root of their own (kubernetes_node.py).
# Usage, as process 1 of new namespaces: kubernetes_node.sh ROOT PROGRAMS
set -euo pipefail
[ $$ = 1 ]
root=$1 programs=$2

mount --bind "$root" "$root"
cd "$root"
mkdir -p programs old
mount --bind -o ro "$programs" programs
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs dev
for device in null zero full random urandom; do
    cp -a "/dev/$device" dev
done
ln -s null dev/kmsg
ln -s /proc/self/fd dev/fd
mkdir dev/shm

if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mkdir sys/fs/cgroup/init
    while read -r process; do
        echo "$process" >sys/fs/cgroup/init/cgroup.procs || true
    done <sys/fs/cgroup/cgroup.procs
else
    mount -t tmpfs tmpfs sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        [ -n "$controllers" ] || continue
        mkdir "sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "sys/fs/cgroup/${controllers#name=}"
    done </proc/self/cgroup
fi

# The kubelet would change these settings of the host.
for directory in fs kernel vm; do
    mount --bind -o ro "proc/sys/$directory" "proc/sys/$directory"
done
for setting in kernel/panic=10 kernel/panic_on_oops=1 vm/overcommit_memory=1; do
    copy=$(mktemp -p run)
    echo "${setting#*=}" >"$copy"
    mount --bind "$copy" "proc/sys/${setting%=*}"
done

hostname node
pivot_root . old
hash -r
umount --lazy /old
mount --make-rshared /

containerd --config /etc/containerd.toml &>/containerd.log &
for image in /images/*; do
    ctr --connect-timeout 60s --namespace k8s.io images import "$image"
done
dnsmasq --keep-in-foreground --user=root --no-resolv --no-hosts --local=/#/ --hostsdir=/hosts &
/programs/bin/kube-proxy --kubeconfig=/kubeconfig --conntrack-max-per-core=0 --oom-score-adj=0 &>/kube-proxy.log &
/programs/bin/kubelet --kubeconfig=/kubeconfig --config=/etc/kubelet.json --node-ip=192.0.2.1 &>/kubelet.log &
wait -n
