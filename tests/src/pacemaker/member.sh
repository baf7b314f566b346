# Runs one member of a Pacemaker cluster in private mount, UTS, IPC, PID and network namespaces.
# Arguments: the member's name, and the directory for its corosync.conf, cib.xml and logs.
set -eu
mount --make-rprivate /
# The tmpfs mounts below hide the directory's original path.
mount --bind "$2" /mnt
# All members share this directory, in which portblock keeps its list of connections.
mkdir -p "$2/../pacemaker-shared"
mount --bind "$2/../pacemaker-shared" /srv
hostname "$1"
for place in /run /dev/shm /tmp /var/log /var/lib/corosync /var/lib/pacemaker; do
    mount -t tmpfs tmpfs "$place"
done
mkdir -p /run/crm /run/lock /run/resource-agents /run/heartbeat/rsctmp /var/log/pacemaker /var/log/cluster \
    /var/lib/pacemaker/cib /var/lib/pacemaker/pengine /var/lib/pacemaker/blackbox /var/lib/pacemaker/cores
cp /mnt/cib.xml /var/lib/pacemaker/cib/
chmod 600 /var/lib/pacemaker/cib/cib.xml
chown -R hacluster:haclient /run/crm /var/lib/pacemaker /var/log/pacemaker
corosync -f -c /mnt/corosync.conf >>/mnt/corosync.log 2>&1 &
tries=0
until corosync-cfgtool -s >/dev/null 2>&1; do
    tries=$((tries + 1))
    if [ "$tries" -gt 400 ]; then
        echo "corosync did not start" >&2
        exit 1
    fi
    sleep 0.05
done
# The Filesystem agent insists on modprobe, which the lab does not need.
export MODPROBE=true
PCMK_logfile=/mnt/pacemaker.log PCMK_logpriority=notice pacemakerd -f &
# As process 1, the shell reaps the daemons that resource agents start.
wait $!
