#!/bin/sh
# Boots systemd as process 1 of a container on an overlay of this machine's own root: called in fresh mount, PID, UTS, IPC and
# cgroup namespaces and in a network namespace of the test's, with an empty folder. A second argument is a script that adds to the
# new root before it is entered; it is its working folder then. A third one is another root than this machine's. What the container writes
# ends with it, unless a filesystem is mounted on the folder.
set -e
mount --make-rprivate /
mountpoint -q "$1" || mount -t tmpfs tmpfs "$1"
# After a reboot, these exist already.
mkdir -p "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=${3:-/},upperdir=$1/upper,workdir=$1/work" "$1/root"
cd "$1/root"
mount -t proc proc proc
# Sysctls and devices are this machine's, but for those of the network namespace.
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs tmpfs tmp
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir -p dev/pts dev/shm old
# Process 1 and the bus, and nothing of what this machine would start.
mkdir -p run/systemd/system run/systemd/system-generators
for generator in usr/lib/systemd/system-generators/*; do
    ln -s /dev/null "run/systemd/system-generators/${generator##*/}"
done
cat > run/systemd/system/lab.target <<END
[Unit]
DefaultDependencies=no
Requires=dbus.socket
END
cat > run/systemd/system/dbus.socket <<END
[Unit]
DefaultDependencies=no
[Socket]
ListenStream=/run/dbus/system_bus_socket
END
cat > run/systemd/system/dbus.service <<END
[Unit]
DefaultDependencies=no
Requires=dbus.socket
[Service]
Type=notify
ExecStart=/usr/bin/dbus-daemon --system --address=systemd: --nofork --nopidfile --systemd-activation
END
[ -z "$2" ] || . "$2"
pivot_root . old
umount -l /old
# As on a machine that has booted: services see what is mounted later.
mount --make-rshared /
exec env -i container=other PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot /lib/systemd/systemd --unit=lab.target
