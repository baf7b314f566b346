//! Tests that 100 MiB uploads and downloads that span a move arrive intact, byte for byte.

use anyhow::{Result, ensure};
use baton_lab::{
    gates,
    load::{
        at_vips,
        bulk::{DEFAULT_BYTES, Direction, Spec, Transfer},
        proxy,
    },
    lock::Exclusive,
    wait,
};

use super::{TIMEOUT, divert_to, draining_on, wait_until_drained, with_haproxy};

/// The rate of each transfer, which makes it last well beyond the move.
const BYTES_PER_SECOND: u64 = 5 << 20;
/// With segmentation offload, TCP segments travel as one packet of up to 64 KiB.
const PACKET_MAX: u64 = 64 << 10;

#[test]
fn transfers_in_progress_complete_intact() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = with_haproxy("transfers")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let mut transfers = Vec::new();
    for target in at_vips(proxy::PORT) {
        for way in [Direction::Upload, Direction::Download] {
            transfers.push(Transfer::start(
                &client,
                Spec { target, direction: way, bytes: DEFAULT_BYTES, rate_limit: Some(BYTES_PER_SECOND) },
            )?);
        }
    }
    wait::until(TIMEOUT, "all transfers to be under way", || {
        Ok(transfers.iter().all(|t| t.moved() > BYTES_PER_SECOND / 4))
    })?;
    let before = gates::counters(&scene.lab, 1 - owner)?;
    divert_to(&scene, 1 - owner)?;
    for transfer in &transfers {
        ensure!(!transfer.is_finished() && transfer.moved() < DEFAULT_BYTES / 2, "a transfer finished before the move");
    }
    ensure!(draining_on(&scene)? == Some(owner), "no node is draining despite four active transfers");
    let moved: Vec<u64> = transfers.iter().map(Transfer::moved).collect();
    for transfer in transfers {
        let done = transfer.finish()?;
        eprintln!("{:.1} MiB/s", done.rate / f64::from(1 << 20));
    }
    // The rest of both uploads went through the new owner.
    let steered = gates::counters(&scene.lab, 1 - owner)?.steered - before.steered;
    let rest: u64 = [0, 2].iter().map(|n| DEFAULT_BYTES - moved[*n]).sum();
    ensure!(steered >= rest / PACKET_MAX, "only {steered} packets were steered for {rest} bytes");
    wait_until_drained(&scene)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Ok(())
}
