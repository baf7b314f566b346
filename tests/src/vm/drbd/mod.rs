//! The kind `drbd` on the real driver: two guests, a disk that they replicate, and what can happen to it.

pub mod guests;
pub mod ledger;
pub mod orders;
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
use super::{kernel::Kernel, told::LIMIT};
use crate::wait;

/// How often a frozen primary is let go, each time so much later.
const LET_GO: u32 = 5;
const STEP: Duration = Duration::from_millis(400);
/// After so long it is no more hoped that its writes may go on.
const FROZEN: Duration = Duration::from_secs(4);

/// Runs all of it on one pair of guests.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut pair = Pair::boot(kernel, guest)?;
    let done = roles(&mut pair)
        .and_then(|()| outdated(&mut pair))
        .and_then(|()| lost_disk(&mut pair))
        .and_then(|()| let_go(&mut pair))
        .and_then(|()| split_brain(&mut pair))
        .and_then(|()| killed(&mut pair));
    if done.is_err() {
        eprintln!("{}\n{}", pair.a.log("drbd"), pair.b.log("drbd"));
    }
    done
}

/// There and back, with data.
fn roles(pair: &mut Pair) -> Result<()> {
    let Pair { a, b, .. } = pair;
    b.answers("ready", "ready")?;
    ensure!(a.order("probe")? == "Stopped");
    a.order("start")?;
    ensure!(a.order("probe")? == "Running");
    a.guest.shell("mkfs.ext4 -q /dev/drbd0; mount -t ext4 /dev/drbd0 /mnt; echo first >/mnt/text; sync")?;
    let why = a.refused("stop")?;
    ensure!(why.contains("in use") && why.contains("fuser"), "{why}");
    a.guest.shell("umount /mnt")?;
    a.order("stop")?;
    b.order("start")?;
    ensure!(b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text; umount /mnt")? == "first\n");
    b.order("stop")?;
    println!("  planned changes of role, with a device in use refused");
    for (way, times) in [("netlink", 20), ("drbdsetup", 20), ("drbdadm", 20)] {
        println!("  {way}: {} µs to primary, the median of {times}", a.order(&format!("time {way} {times}"))?);
    }
    Ok(())
}

/// A replica that is known to lack writes is refused.
fn outdated(pair: &mut Pair) -> Result<()> {
    pair.link(false)?;
    pair.b.until("Connecting")?;
    pair.b.guest.must(&["drbdadm", "outdate", pair::NAME])?;
    let why = pair.b.refused("start")?;
    ensure!(why.contains("outdated"), "{why}");
    pair.b.answers("ready", "outdated")?;
    pair.link(true)?;
    pair.b.until("UpToDate; peer 10.0.0.1 Connected")?;
    println!("  an outdated disk is refused, and follows when its peer is back");
    Ok(())
}

/// A disk that comes back while the peer is away lacks what the peer wrote without it.
fn lost_disk(pair: &mut Pair) -> Result<()> {
    pair.a.order("start")?;
    pair.b.guest.must(&["drbdadm", "detach", pair::NAME])?;
    pair.b.until("Secondary Diskless; peer 10.0.0.1 Connected Primary UpToDate")?;
    pair.b.answers("ready", "no local disk")?;
    pair.a.guest.shell("mount -t ext4 /dev/drbd0 /mnt; echo second >/mnt/text; sync; umount /mnt")?;
    pair.link(false)?;
    pair.b.until("Diskless; peer 10.0.0.1 Connecting")?;
    let why = pair.b.refused("start")?;
    ensure!(why.contains("no local disk"), "{why}");
    // As the agent does between two attempts.
    pair.b.order("stop")?;
    pair.b.order("attend")?;
    pair.b.until("Secondary Consistent")?;
    let why = pair.b.refused("start")?;
    ensure!(why.contains("missed writes") && why.contains(".behind"), "{why}");
    pair.link(true)?;
    pair.b.until("UpToDate; peer 10.0.0.1 Connected")?;
    pair.b.answers("ready", "ready")?;
    pair.a.order("stop")?;
    pair.b.order("start")?;
    ensure!(pair.b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text; umount /mnt")? == "second\n");
    pair.b.order("stop")?;
    println!("  a disk that was lost is refused when it comes back without its peer, and follows when that is there");
    Ok(())
}

/// A primary whose writes are frozen is stopped, right when the peer that took over connects again.
fn let_go(pair: &mut Pair) -> Result<()> {
    for round in 0..LET_GO {
        pair.a.order("start")?;
        pair.a.guest.shell("echo 1 >/tmp/fenced")?;
        // What is there already: the filesystem is used afterwards.
        let write = "while dd if=/dev/drbd0 of=/dev/drbd0 bs=4k count=1 oflag=direct; do :; done";
        let writer = pair.a.guest.start(&["sh", "-c", write])?;
        pair.link(false)?;
        pair.b.order("start")?;
        pair.link(true)?;
        pair.a.until("I/O suspended")?;
        thread::sleep(FROZEN);
        pair.b.guest.start(&["drbdadm", "connect", pair::NAME])?;
        // From before the connection until after it.
        thread::sleep(Duration::from_millis(600) + STEP * round);
        let stopped = pair.a.order("stop");
        stopped.with_context(|| format!("round {round}:\n{}", pair.a.guest.blocked()))?;
        wait::until(LIMIT, "the writer to end", || Ok(!pair.a.guest.look(writer)?.running))?;
        pair.a.guest.shell("echo 4 >/tmp/fenced")?;
        pair.a.order("attend")?;
        pair.a.until("Secondary UpToDate; peer 10.0.0.2 Connected Primary UpToDate")?;
        pair.b.order("stop")?;
    }
    println!("  frozen writes end with errors when their primary is to stop, {LET_GO} times while its peer connected");
    Ok(())
}

/// Both sides are let write alone, against all rules.
fn split_brain(pair: &mut Pair) -> Result<()> {
    pair.a.order("start")?;
    pair.link(false)?;
    pair.a.until("Connecting")?;
    pair.b.order("start")?;
    for node in [&mut pair.a, &mut pair.b] {
        node.guest.shell("mount -t ext4 /dev/drbd0 /mnt; hostname >/mnt/text; sync; umount /mnt")?;
    }
    pair.b.order("stop")?;
    pair.link(true)?;
    pair.b.reports("split brain")?;
    let why = pair.b.refused("start")?;
    ensure!(why.contains("split brain") && why.contains("--discard-my-data"), "{why}");
    ensure!(pair.a.order("probe")? == "Running", "the side in use goes on");
    // An operator chooses.
    pair.b.guest.must(&["drbdadm", "connect", "--discard-my-data", pair::NAME])?;
    pair.a.guest.run(&["drbdadm", "connect", pair::NAME])?;
    pair.b.until("Secondary UpToDate; peer 10.0.0.1 Connected Primary")?;
    pair.b.answers("ready", "ready")?;
    println!("  split brain: told, the other side refused, nothing discarded without an order");
    Ok(())
}

/// The primary's machine loses its power, and comes back.
fn killed(pair: &mut Pair) -> Result<()> {
    pair.a.guest.shell("mount -t ext4 /dev/drbd0 /mnt; echo last >/mnt/text; sync")?;
    pair.a.guest.machine().kill()?;
    let begin = Instant::now();
    pair.b.order("start")?;
    let text = pair.b.guest.shell("mount -t ext4 /dev/drbd0 /mnt; cat /mnt/text")?;
    ensure!(text == "last\n", "{text}");
    println!(
        "  the primary's power is cut: its data is read on the other side after {} ms",
        begin.elapsed().as_millis()
    );
    pair.b.guest.shell("echo more >>/mnt/text; sync")?;
    pair.boot_a()?;
    let why = pair.a.refused("fence")?;
    ensure!(why.contains("not up on this node"), "{why}");
    pair.a.order("attend")?;
    pair.a.until("Secondary UpToDate; peer 10.0.0.2 Connected Primary UpToDate")?;
    println!("  it comes back as the other's replica");
    Ok(())
}
