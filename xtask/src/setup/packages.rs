//! The packages that each task needs.

/// The Debian packages of the BPF toolchain, and the build dependencies of bpf-linker.
pub const DEBIAN_TOOLCHAIN: [&str; 8] = [
    "rustc-web",
    "libstd-rust-web-dev-bpf",
    "llvm-22-dev",
    "libclang-22-dev",
    "libpolly-22-dev",
    "zlib1g-dev",
    "libzstd-dev",
    "libxml2-dev",
];

/// A command, or a path if the package has no command, and the Debian package that provides it.
pub type Dependency = (&'static str, &'static str);

/// The dependencies for building the agent, apart from Rust.
pub const FOR_BUILDING: &[Dependency] = &[("cc", "gcc")];
pub const FOR_DEMO: &[Dependency] = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("ping", "iputils-ping"),
    ("haproxy", "haproxy"),
    ("openssl", "openssl"),
];
pub const FOR_RECORDING: &[Dependency] = &[("termtosvg", "termtosvg")];
/// The systems that Baton is benchmarked against.
pub const KEEPALIVED: &[Dependency] = &[("keepalived", "keepalived")];
pub const PACEMAKER: &[Dependency] =
    &[("corosync", "corosync"), ("pacemakerd", "pacemaker"), ("crm_resource", "pacemaker-cli-utils")];
/// What Pacemaker's portblock agent calls.
pub const IPTABLES: &[Dependency] = &[("iptables", "iptables")];
pub const WRK: &[Dependency] = &[("wrk", "wrk")];
pub const ROUTERS: &[Dependency] = &[("bird", "bird2"), ("/usr/lib/frr/bgpd", "frr")];
/// The tools that the cloud providers call, and what installs moto.
pub const CLOUDS: &[Dependency] = &[
    // The agent runs providers with a fixed PATH, so a copy in the user's own PATH does not count.
    ("/usr/bin/aws", "awscli"),
    ("/usr/bin/hcloud", "hcloud-cli"),
    ("/usr/bin/openstack", "python3-openstackclient"),
    ("/usr/share/doc/python3-venv/copyright", "python3-venv"),
];
/// The linters of the shipped shell scripts and of the Ansible role.
pub const LINTERS: &[Dependency] = &[("shellcheck", "shellcheck"), ("ansible-lint", "ansible-lint")];
/// Debian's MkDocs. Another copy in the user's PATH would not find Debian's theme.
pub const MKDOCS: &str = "/usr/bin/mkdocs";
pub const FOR_SITE: &[Dependency] =
    &[(MKDOCS, "mkdocs"), ("/usr/share/doc/mkdocs-material/copyright", "mkdocs-material")];
/// What runs the Ansible role.
pub const ANSIBLE: &[Dependency] =
    &[("ansible-playbook", "ansible-core"), ("/usr/lib/python3/dist-packages/apt/__init__.py", "python3-apt")];
/// The emulator of the AWS API, which Debian does not package, and its web server.
pub const MOTO: [&str; 3] = ["moto[ec2]==5.2.7", "flask", "flask-cors"];
/// A simulated fence device and its fence agent.
pub const IPMI: &[Dependency] = &[
    ("fence_ipmilan", "fence-agents"),
    // `fence_ipmilan` calls this command, but its Debian package does not depend on it.
    ("ipmitool", "ipmitool"),
    ("ipmi_sim", "openipmi"),
];
/// The dependencies for building packages, apart from the cargo subcommands.
pub const FOR_PACKAGES: &[Dependency] = &[("python3", "python3"), ("pip3", "python3-pip")];
/// The additional dependencies of the package tests.
pub const FOR_PACKAGE_TESTS: &[Dependency] = &[
    ("debootstrap", "debootstrap"),
    ("mmdebstrap", "mmdebstrap"),
    ("podman", "podman"),
    ("runc", "runc"),
    ("catatonit", "catatonit"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("mkfs.ext4", "e2fsprogs"),
    ("ssh", "openssh-client"),
    ("curl", "curl"),
];
pub const FOR_IMAGE: &[Dependency] = &[("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring")];

/// The additional dependencies of the tests: services, storage and guests. Debian's keyring
/// verifies the guests' kernels.
pub const FOR_TESTS: &[Dependency] = &[
    ("ocf-tester", "resource-agents"),
    ("crm", "crmsh"),
    ("wg", "wireguard-tools"),
    ("wireguard-go", "wireguard-go"),
    ("busybox", "busybox-static"),
    ("lxc-start", "lxc"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("systemd-notify", "systemd"),
    ("dbus-daemon", "dbus-daemon"),
    ("promtool", "prometheus"),
    ("strace", "strace"),
    ("curl", "curl"),
    ("tmux", "tmux"),
    ("pg_ctlcluster", "postgresql"),
    ("patroni", "patroni"),
    ("etcd", "etcd-server"),
    ("/usr/lib/python3/dist-packages/etcd/__init__.py", "python3-etcd"),
    ("dnsmasq", "dnsmasq-base"),
    ("/usr/share/i18n/locales/de_DE", "locales"),
    ("conntrackd", "conntrackd"),
    ("conntrack", "conntrack"),
    ("mariadbd-safe", "mariadb-server"),
    ("mariadb-backup", "mariadb-backup"),
    ("redis-server", "redis-server"),
    ("/usr/lib/ocf/resource.d/heartbeat/pgsqlms", "resource-agents-paf"),
    ("nginx", "nginx"),
    ("gtlsclient", "ngtcp2-client"),
    ("/usr/lib/python3/dist-packages/grpc/__init__.py", "python3-grpcio"),
    ("/usr/lib/python3/dist-packages/pyftpdlib/__init__.py", "python3-pyftpdlib"),
    ("/usr/lib/python3/dist-packages/websockets/__init__.py", "python3-websockets"),
    ("unbound", "unbound"),
    ("dig", "bind9-dnsutils"),
    ("aiosmtpd", "python3-aiosmtpd"),
    ("apache2ctl", "apache2"),
    ("ganesha.nfsd", "nfs-ganesha"),
    ("/etc/ganesha/vfs.conf", "nfs-ganesha-vfs"),
    ("nfs-cp", "libnfs-utils"),
    ("mount.nfs4", "nfs-common"),
    ("rbd", "ceph-common"),
    ("rbd-nbd", "rbd-nbd"),
    ("ceph-mon", "ceph-mon"),
    ("ceph-osd", "ceph-osd"),
    ("openssl", "openssl"),
    ("lvm", "lvm2"),
    ("pdata_tools", "thin-provisioning-tools"),
    ("drbdadm", "drbd-utils"),
    ("libvirtd", "libvirt-daemon-system"),
    ("virsh", "libvirt-clients"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("udevadm", "udev"),
    ("ovs-vswitchd", "openvswitch-switch"),
    ("teamd", "libteam-utils"),
    ("strip", "binutils"),
    ("ldd", "libc-bin"),
    ("dpkg-deb", "dpkg"),
    ("xz", "xz-utils"),
    ("zstd", "zstd"),
    ("lz4", "lz4"),
    ("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring"),
];
