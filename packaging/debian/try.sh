#!/usr/bin/env bash
# Installs, starts, upgrades and removes a Debian package in a copy of this system, which runs its own systemd, and follows
# the recipe in /etc/default/rqlited. It changes nothing here. It needs root, systemd and overlayfs.
#
#   packaging/debian/try.sh OLDER.deb NEWER.deb
set -euo pipefail

if [ "$(id -u)" != 0 ]; then
    exec sudo "$0" "$@"
fi
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
older=$(realpath "$1") newer=$(realpath "$2")

# Forms a cluster by the recipe, loses all its disks, and recovers it. Three copies of the service stand for three machines, each of
# which has run with the package's own flags first.
recipe() {
    systemctl stop rqlited
    install -d -o rqlite /srv/backups
    install -D -m 640 -g rqlite /dev/null /etc/rqlite/users.json
    sed -n '/"username"/s/^#//p' /etc/default/rqlited > /etc/rqlite/users.json
    for n in 1 2 3; do
        ip addr add "10.0.0.$n/32" dev lo
        systemctl cat rqlited | sed "s|/etc/default/rqlited|&$n|; s|/var/lib/rqlite/data|&$n|" > "/etc/systemd/system/node$n.service"
    done
    systemctl daemon-reload
    for day in first disaster; do
        for n in 1 2 3; do
            cp /etc/default/rqlited "/etc/default/rqlited$n"
            systemctl start "node$n"
            is_ready
            sed -i "/^#RQLITED/{s/^#//; s/id=1/id=$n/; s/addr=10.0.0.1/addr=10.0.0.$n/g; s|s3://bucket/shop|/srv/backups|}" "/etc/default/rqlited$n"
            systemctl restart "node$n"
        done
        for n in 1 2 3; do curl -sf --retry 60 --retry-all-errors --retry-delay 1 "10.0.0.$n:4001/readyz?sync"; done
        [ $day = disaster ] || rqlite -H 10.0.0.1 -u app:PASSWORD2 "CREATE TABLE t AS SELECT 'saved' AS v"
        test "$(rqlite -H 10.0.0.3 -u app:PASSWORD2 '.mode csv' '.headers off' 'SELECT v FROM t')" = saved
        curl -sf -u admin:PASSWORD1 -X POST 10.0.0.2:4001/auto-backup
        systemctl kill -s KILL node1 node2 node3
        systemctl stop node1 node2 node3
        rm -r /var/lib/rqlite/data[123]
    done
    systemctl start rqlited
}

# What an administrator does.
steps() {
    set -ex
    export DEBIAN_FRONTEND=noninteractive
    is_ready() { curl -sf --retry 60 --retry-connrefused --retry-delay 1 localhost:4001/readyz; }
    dpkg -i /older.deb
    is_ready
    recipe
    is_ready
    test "$(ps -o user= -C rqlited)" = rqlite
    rqlite 'CREATE TABLE t(v)' "INSERT INTO t VALUES ('kept')"
    echo 'RQLITED_FLAGS="-node-id=1 -fk"' > /etc/default/rqlited
    dpkg -i --force-confold /newer.deb
    is_ready
    test "$(rqlite '.mode csv' '.headers off' 'SELECT v FROM t')" = kept
    tr '\0' ' ' < "/proc/$(pidof rqlited)/cmdline" | grep -e ' -fk '
    # The node's address may come after the boot, later than any limit on failed starts.
    echo 'RQLITED_FLAGS="-node-id=1 -http-addr=10.9.9.9:4001 -raft-addr=10.9.9.9:4002"' > /etc/default/rqlited
    systemctl restart --no-block rqlited
    sleep 12
    ip addr add 10.9.9.9/32 dev lo
    curl -sf --retry 60 --retry-all-errors --retry-delay 1 10.9.9.9:4001/readyz
    test -s /usr/share/man/man1/rqlited.1.gz
    bash -c '. /usr/share/bash-completion/completions/rqlite; complete -p rqlite'
    dpkg --remove rqlite
    test -z "$(pidof rqlited)"
    dpkg --purge rqlite
    test ! -e /etc/default/rqlited
    test -e /var/lib/rqlite/data/node.json
    echo 'all steps succeeded'
}

# Makes the copy and starts its systemd, which ends when the steps have.
boot() {
    set -e
    # overlayfs can't keep its changes on another overlay, so they are in memory.
    mkdir "$copy"/{changes,root}
    mount -t tmpfs tmpfs "$copy/changes"
    mkdir "$copy"/changes/{upper,work}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$copy/changes/upper,workdir=$copy/changes/work" "$copy/root"
    cd "$copy/root"
    touch result
    mount --bind "$copy/result" result
    # Containers forbid packages to start their services.
    rm -f usr/sbin/policy-rc.d
    cp "$older" older.deb
    cp "$newer" newer.deb
    printf '#!/usr/bin/env bash\n%s\nsteps\n' "$(declare -f recipe steps)" > try
    chmod +x try
    cat > etc/systemd/system/try.service << END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
ExecStart=/try
StandardOutput=file:/result
StandardError=inherit
END
    mount -t proc proc proc
    mount -t sysfs sysfs sys
    mount -t cgroup2 cgroup sys/fs/cgroup
    mount -t tmpfs tmpfs run
    mount -t tmpfs tmpfs tmp
    mount --rbind /dev dev
    exec chroot . env container=other /lib/systemd/systemd --system --unit=try.service > /dev/null 2>&1
}

touch "$copy/result"
export copy older newer
export -f recipe steps boot
timeout -s KILL 300 unshare --mount --pid --net --ipc --uts --cgroup --fork --kill-child bash -c boot || true
cat "$copy/result"
grep -qx 'all steps succeeded' "$copy/result"
