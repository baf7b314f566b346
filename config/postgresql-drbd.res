# DRBD configuration for postgresql-drbd.toml. Install it on both nodes as
# /etc/drbd.d/postgresql.res. `baton check` verifies the settings that Baton requires.
resource postgresql {
    net {
        # A write completes only when both nodes have it.
        protocol C;
        # A failed peer blocks writes for 3 s instead of the default 6 s. ping-int and connect-int
        # must be longer than this timeout.
        timeout 30;
        ping-int 4;
        connect-int 4;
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
    device    /dev/drbd0;
    disk      /dev/vg0/postgresql;
    meta-disk internal;
    on db1 { address 10.0.0.1:7789; }
    on db2 { address 10.0.0.2:7789; }
}
