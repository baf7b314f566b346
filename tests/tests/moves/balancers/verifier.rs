//! A passing failure of eBPF does not cost a node its connection draining.

use anyhow::{Result, ensure};

use super::Balancers;

#[test]
fn a_start_that_signals_interrupt_still_uses_ebpf() -> Result<()> {
    let pair = Balancers::nginx("interrupted", "")?;
    let limiter =
        "for i in $(seq 150); do pkill -STOP -x baton || true; pkill -CONT -x baton || true; sleep 0.02; done";
    pair.run("lb2", &format!("systemctl stop baton; systemctl start --no-block baton; {limiter}"))?;
    pair.await_health()?;
    ensure!(!pair.run("lb2", "journalctl -u baton")?.contains("instead of eBPF"));
    pair.leave("lb1", "baton move web --no-drain", "web is running on lb2")
}

#[test]
fn a_node_that_could_use_ebpf_again_names_the_command() -> Result<()> {
    let pair = Balancers::nginx("bpf-unused", "")?;
    let setting = r#"sed -i 's,^.this.$,&\nbpffs = "/run/pins/bpf",' /etc/baton/baton.toml"#;
    pair.run(
        "lb2",
        &format!("systemctl stop baton; rm -r /sys/fs/bpf/baton; touch /run/pins; {setting}; systemctl start baton"),
    )?;
    pair.await_output("lb2", "baton status", "instead of eBPF")?;
    pair.await_health()?;
    pair.run("lb2", "rm /run/pins; mkdir -p /run/pins/bpf; mount -t bpf bpf /run/pins/bpf; baton reload")?;
    pair.await_status("Run `systemctl restart baton` on lb2")?;
    pair.run("lb2", "systemctl restart baton")?;
    pair.await_health()?;
    pair.leave("lb1", "baton move web --no-drain", "web is running on lb2")
}
