# DRBD configuration for one VM in kvm-hosts.toml. Install it on both hosts as /etc/drbd.d/web1.res.
# Each VM needs its own resource, minor number and port. `baton check` verifies the settings that
# Baton requires.
resource web1 {
    net {
        # A write completes only when both nodes have it.
        protocol C;
    }
    disk {
        # A primary that loses its peer suspends writes and calls the fence-peer handler.
        # For DRBD 9, move this option to the `net` section.
        fencing resource-and-stonith;
        # A returning node cannot take over until it has resynchronized. The default minimum rate
        # while the primary is writing is only 250 KiB/s.
        c-min-rate 100M;
        # Amount of resync data in flight. The default of 50 KiB is too low on links with high
        # latency.
        c-fill-target 1M;
    }
    handlers {
        fence-peer "/usr/bin/baton drbd-fence-peer";
    }
    # udev creates this name. LVM finds the VM's volumes on this device.
    device    /dev/drbd_web1 minor 1;
    disk      /dev/vg0/web1;
    meta-disk internal;
    on kvm1 { address 10.0.0.1:7801; }
    on kvm2 { address 10.0.0.2:7801; }
}
