//! Tests the `drbd` resource kind against the real kernel driver, with two guests that replicate a
//! disk.

pub mod commands;
pub mod guests;
pub mod ledger;
pub mod pair;
pub mod postgresql;
mod replicated;
pub mod service;

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use self::pair::Pair;
use super::{kernel::Kernel, remote_resource::TIMEOUT};
use crate::wait;

/// How often a suspended primary is stopped. Each round stops it one [`STEP`] later.
const SUSPENDED_STOP_ROUNDS: u32 = 5;
const STEP: Duration = Duration::from_millis(400);
/// After this time, the resource no longer expects its suspended writes to resume.
const SUSPEND_TIME: Duration = Duration::from_secs(4);

/// Runs all scenarios on one pair of guests.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut pair = Pair::boot(kernel, guest)?;
    let done = roles(&mut pair)
        .and_then(|()| outdated(&mut pair))
        .and_then(|()| lost_disk(&mut pair))
        .and_then(|()| stop_suspended_primary(&mut pair))
        .and_then(|()| split_brain(&mut pair))
        .and_then(|()| killed(&mut pair));
    if done.is_err() {
        eprintln!("{}\n{}", pair.a.log("drbd"), pair.b.log("drbd"));
    }
    done
}

/// Moves the primary role and the data to the other node.
fn roles(pair: &mut Pair) -> Result<()> {
    let Pair { a, b, .. } = pair;
    b.wait_for_response("ready", "ready")?;
    ensure!(a.command("probe")? == "Stopped");
    a.command("start")?;
    ensure!(a.command("probe")? == "Running");
    a.guest.shell("mkfs.ext4 -q /dev/drbd0; mount -t ext4 /dev/drbd0 /mnt; echo first >/mnt/text; sync")?;
    let message = a.expect_error("stop")?;
    ensure!(message.contains("in use") && message.contains("fuser"), "{message}");
    a.guest.shell("umount /mnt")?;
    a.command("stop")?;
    b.command("start")?;
    ensure!(b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text; umount /mnt")? == "first\n");
    b.command("stop")?;
    println!("  planned role changes succeed; demoting a device in use is refused");
    for (method, times) in [("netlink", 20), ("drbdsetup", 20), ("drbdadm", 20)] {
        println!("  {method}: {} µs to primary, the median of {times}", a.command(&format!("time {method} {times}"))?);
    }
    Ok(())
}

/// A replica that is marked as outdated must not be promoted.
fn outdated(pair: &mut Pair) -> Result<()> {
    pair.set_link(false)?;
    pair.b.wait_for_state("Connecting")?;
    pair.b.guest.run_checked(&["drbdadm", "outdate", pair::NAME])?;
    let message = pair.b.expect_error("start")?;
    ensure!(message.contains("outdated"), "{message}");
    pair.b.wait_for_response("ready", "outdated")?;
    pair.set_link(true)?;
    pair.b.wait_for_state("UpToDate; peer 10.0.0.1 Connected")?;
    println!("  an outdated disk is refused, and resynchronizes when its peer returns");
    Ok(())
}

/// A disk that is reattached while the peer is unreachable misses the peer's writes, and must not
/// be promoted.
fn lost_disk(pair: &mut Pair) -> Result<()> {
    pair.a.command("start")?;
    pair.b.guest.run_checked(&["drbdadm", "detach", pair::NAME])?;
    pair.b.wait_for_state("Secondary Diskless; peer 10.0.0.1 Connected Primary UpToDate")?;
    pair.b.wait_for_response("ready", "no local disk")?;
    pair.a.guest.shell("mount -t ext4 /dev/drbd0 /mnt; echo second >/mnt/text; sync; umount /mnt")?;
    pair.set_link(false)?;
    pair.b.wait_for_state("Diskless; peer 10.0.0.1 Connecting")?;
    let message = pair.b.expect_error("start")?;
    ensure!(message.contains("no local disk"), "{message}");
    // The agent also stops the resource between two attempts.
    pair.b.command("stop")?;
    pair.b.command("attend")?;
    pair.b.wait_for_state("Secondary Consistent")?;
    let message = pair.b.expect_error("start")?;
    ensure!(message.contains("missed writes") && message.contains(".behind"), "{message}");
    pair.set_link(true)?;
    pair.b.wait_for_state("UpToDate; peer 10.0.0.1 Connected")?;
    pair.b.wait_for_response("ready", "ready")?;
    pair.a.command("stop")?;
    pair.b.command("start")?;
    ensure!(pair.b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text; umount /mnt")? == "second\n");
    pair.b.command("stop")?;
    println!("  a reattached disk is refused without its peer, and resynchronizes when the peer returns");
    Ok(())
}

/// Stops a primary whose writes are suspended, just as the peer that took over reconnects.
fn stop_suspended_primary(pair: &mut Pair) -> Result<()> {
    for round in 0..SUSPENDED_STOP_ROUNDS {
        pair.a.command("start")?;
        pair.a.guest.shell("echo 1 >/tmp/fenced")?;
        // Rewrite the existing data, because later scenarios use the filesystem.
        let write = "while dd if=/dev/drbd0 of=/dev/drbd0 bs=4k count=1 oflag=direct; do :; done";
        let writer = pair.a.guest.start(&["sh", "-c", write])?;
        pair.set_link(false)?;
        pair.b.command("start")?;
        pair.set_link(true)?;
        pair.a.wait_for_state("I/O suspended")?;
        thread::sleep(SUSPEND_TIME);
        pair.b.guest.start(&["drbdadm", "connect", pair::NAME])?;
        // The rounds cover the time from before the connection until after it.
        thread::sleep(Duration::from_millis(600) + STEP * round);
        let stopped = pair.a.command("stop");
        stopped.with_context(|| format!("round {round}:\n{}", pair.a.guest.blocked_tasks()))?;
        wait::until(TIMEOUT, "the writer to exit", || Ok(!pair.a.guest.job_status(writer)?.running))?;
        pair.a.guest.shell("echo 4 >/tmp/fenced")?;
        pair.a.command("attend")?;
        pair.a.wait_for_state("Secondary UpToDate; peer 10.0.0.2 Connected Primary UpToDate")?;
        pair.b.command("stop")?;
    }
    println!(
        "  suspended writes fail when their primary is stopped, {SUSPENDED_STOP_ROUNDS} times while its peer connected"
    );
    Ok(())
}

/// Forces both sides to write while they are disconnected.
fn split_brain(pair: &mut Pair) -> Result<()> {
    pair.a.command("start")?;
    pair.set_link(false)?;
    pair.a.wait_for_state("Connecting")?;
    pair.b.command("start")?;
    for node in [&mut pair.a, &mut pair.b] {
        node.guest.shell("mount -t ext4 /dev/drbd0 /mnt; hostname >/mnt/text; sync; umount /mnt")?;
    }
    pair.b.command("stop")?;
    pair.set_link(true)?;
    pair.b.wait_for_event("split brain")?;
    let message = pair.b.expect_error("start")?;
    ensure!(message.contains("split brain") && message.contains("--discard-my-data"), "{message}");
    ensure!(pair.a.command("probe")? == "Running", "the primary must keep running");
    // An operator chooses which side to discard.
    pair.b.guest.run_checked(&["drbdadm", "connect", "--discard-my-data", pair::NAME])?;
    pair.a.guest.run(&["drbdadm", "connect", pair::NAME])?;
    pair.b.wait_for_state("Secondary UpToDate; peer 10.0.0.1 Connected Primary")?;
    pair.b.wait_for_response("ready", "ready")?;
    println!("  split brain: reported, the other side is refused, and only an operator discards data");
    Ok(())
}

/// The primary's machine loses power and boots again.
fn killed(pair: &mut Pair) -> Result<()> {
    pair.a.guest.shell("mount -t ext4 /dev/drbd0 /mnt; echo last >/mnt/text; sync")?;
    pair.a.guest.machine().kill()?;
    let begin = Instant::now();
    pair.b.command("start")?;
    let text = pair.b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text")?;
    ensure!(text == "last\n", "{text}");
    println!(
        "  the primary's power is cut: its data is read on the other side after {} ms",
        begin.elapsed().as_millis()
    );
    pair.b.guest.shell("echo more >>/mnt/text; sync")?;
    pair.boot_a()?;
    // A fence brings the resource up, and keeps it disconnected until the group has moved away.
    pair.a.command("fence")?;
    let state = pair.a.command("state")?;
    ensure!(state.starts_with("Secondary") && !state.contains("Connect"), "{state}");
    pair.a.command("stop")?;
    pair.a.command("attend")?;
    pair.a.wait_for_state("Secondary UpToDate; peer 10.0.0.2 Connected Primary UpToDate")?;
    println!("  the former primary returns as a secondary");
    Ok(())
}
