//! Processes an incoming heartbeat. The ingress programs use this code, and so does the agent if
//! BPF is unavailable.

use crate::{
    index::masked,
    layout::{Control, Counters, PEERS, Peer},
    lease,
    wire::{
        FLAG_INCARNATION, Heartbeat, KIND_ACK, KIND_HEARTBEAT, LINKS_MAX, MAGIC, VOTERS_MAX, Words, acknowledge,
        incarnation, tag,
    },
};

/// What the caller must do with the datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Pass the datagram on, because it belongs to another cluster that uses this port.
    Pass,
    /// Drop the datagram. It has been processed.
    Consumed,
    /// The words now hold a signed acknowledgment. Send it back on the same link.
    Acknowledge,
}

/// How far a sequence number may lag and still count as reordered instead of replayed.
const REORDER_WINDOW: u64 = 64;
/// Masks that cover every link number and every row index of the peer table.
const LINK_MASK: usize = LINKS_MAX.next_power_of_two() - 1;
const PEER_MASK: usize = PEERS.next_power_of_two() - 1;

/// Verifies and records one heartbeat or acknowledgment.
///
/// `now` is this machine's boot clock in nanoseconds, read after the arrival. `arrival` is the link
/// on which the datagram arrived. `source` is its source MAC address
/// ([`crate::steering::mac_number`]), or 0 if that is unknown. `peer` returns the row of a voter.
#[inline(always)]
pub fn receive<'a>(
    control: &Control,
    counters: &Counters,
    arrival: usize,
    source: u64,
    peer: impl FnOnce(usize) -> Option<&'a Peer>,
    words: &mut Words,
    now: u64,
) -> Verdict {
    if words[0] as u32 != MAGIC {
        counters.malformed.add(1);
        return Verdict::Pass;
    }
    let heartbeat = Heartbeat::read(words);
    if u64::from(heartbeat.cluster) != control.cluster.load() {
        counters.other_cluster.add(1);
        return Verdict::Pass;
    }
    let link = usize::from(heartbeat.link);
    let node = usize::from(heartbeat.node);
    if link >= LINKS_MAX || node == 0 || node > VOTERS_MAX {
        counters.malformed.add(1);
        return Verdict::Consumed;
    }
    if u64::from(heartbeat.to) != control.me.load() || control.others.load() >> node & 1 == 0 {
        counters.stray.add(1);
        // This machine may be a router between two other members.
        return Verdict::Pass;
    }
    let mut key = [control.key[0].load(), control.key[1].load()];
    if tag(key, words) != words[8] {
        // The acknowledgment is signed with the key that verified the heartbeat, because the sender
        // certainly has that key.
        key = [control.other_key[0].load(), control.other_key[1].load()];
        if key == [0, 0] || tag(key, reloaded(words)) != words[8] {
            counters.forged.add(1);
            return Verdict::Consumed;
        }
    }
    let heartbeat = Heartbeat::read(reloaded(words));
    if link != arrival {
        counters.miswired.add(1);
    }
    let Some(peer) = peer(node) else {
        counters.malformed.add(1);
        return Verdict::Consumed;
    };
    match heartbeat.kind {
        KIND_HEARTBEAT => {
            if !accept_heartbeat(counters, peer, &heartbeat, link, source, now)
                || !may_acknowledge(counters, peer, &heartbeat, now)
            {
                return Verdict::Consumed;
            }
            counters.acks_sent.add(1);
            if let Some(row) = peer.links.get(masked(link, LINK_MASK)) {
                row.acks_sent.add(1);
            }
            acknowledge(reloaded(words), key, heartbeat.to, control.incarnation.load());
            Verdict::Acknowledge
        }
        KIND_ACK => {
            accept_ack(control, counters, peer, &heartbeat, node, link, now);
            Verdict::Consumed
        }
        _ => {
            counters.malformed.add(1);
            Verdict::Consumed
        }
    }
}

/// Makes the compiler read the words again. It would keep copies of them on the small BPF stack.
#[inline(always)]
fn reloaded(words: &mut Words) -> &mut Words {
    core::hint::black_box(words)
}

/// Accepts a heartbeat, unless the same or a later one was accepted on its link. A rejected
/// heartbeat is counted, and false is returned.
#[inline(always)]
fn accept_heartbeat(
    counters: &Counters,
    peer: &Peer,
    heartbeat: &Heartbeat,
    link: usize,
    source: u64,
    now: u64,
) -> bool {
    let Some(row) = peer.links.get(masked(link, LINK_MASK)) else {
        return false;
    };
    let sender_incarnation = incarnation(heartbeat.sequence);
    let known = peer.incarnation.load();
    if sender_incarnation < known || sender_incarnation == 0 {
        row.replayed.add(1);
        return false;
    }
    let last = row.sequence.load();
    if heartbeat.sequence <= last {
        if last - heartbeat.sequence < REORDER_WINDOW && last != heartbeat.sequence {
            row.reordered.add(1);
        } else {
            row.replayed.add(1);
        }
        return false;
    }
    // The compare-and-exchange is the replay check. If two CPUs process two copies, one loses and
    // sends no acknowledgment.
    if !row.sequence.compare_exchange(last, heartbeat.sequence) {
        counters.busy.add(1);
        return false;
    }
    let restarted = sender_incarnation > known && peer.incarnation.raise(sender_incarnation);
    if incarnation(last) == sender_incarnation {
        let skipped = heartbeat.sequence - last - 1;
        if skipped != 0 {
            row.lost.add(skipped);
        }
    }
    let before = row.last_seen.load();
    if before != 0 && now > before {
        row.gap.record(now - before);
        row.gap_sum.add(now - before);
    }
    row.last_seen.store(now);
    row.received.add(1);
    if source != 0 && row.mac.load() != source {
        row.mac.store(source);
    }
    peer.last_seen.raise(now);
    // Links differ in delay, so only the most recently sent heartbeat describes its sender. A new
    // incarnation may have a new clock.
    if restarted || heartbeat.stamp >= peer.stamp.load() {
        record_sender_state(peer, heartbeat, now, restarted);
    }
    true
}

/// Records what the newest heartbeat states about its sender.
#[inline(always)]
fn record_sender_state(peer: &Peer, heartbeat: &Heartbeat, now: u64, restarted: bool) {
    peer.stamp.store(heartbeat.stamp);
    peer.flags.store(u64::from(heartbeat.flags));
    peer.gate_index.store(heartbeat.gate_index);
    peer.log_index.store(heartbeat.log_index);
    if restarted || u64::from(heartbeat.progress) != peer.progress.load() {
        peer.progress.store(u64::from(heartbeat.progress));
        peer.progress_changed_at.store(now);
    }
    peer.leader.store(u64::from(heartbeat.leader));
    peer.term.store(heartbeat.term);
    peer.digest.store(u64::from(heartbeat.digest));
    peer.unreachable.store(u64::from(heartbeat.unreachable));
}

/// Decides whether to acknowledge a heartbeat (rules 1 and 3).
///
/// The floor is read before and after a full memory barrier that writes R. The agent sets the
/// floor, executes a fence and then reads R. Either the agent sees the new R, or this function sees
/// the new floor.
#[inline(always)]
fn may_acknowledge(counters: &Counters, peer: &Peer, heartbeat: &Heartbeat, now: u64) -> bool {
    if heartbeat.gate_index < peer.floor.load() {
        counters.refused.add(1);
        return false;
    }
    // R never decreases. A CPU that stalled after it read the clock must not undo what another CPU
    // has written since.
    if !peer.acknowledged.raise_fenced(now) {
        counters.busy.add(1);
        return false;
    }
    if heartbeat.gate_index < peer.floor.load() {
        counters.refused.add(1);
        return false;
    }
    true
}

/// Accepts an acknowledgment of one of this voter's heartbeats, and renews the lease.
#[inline(always)]
fn accept_ack(
    control: &Control,
    counters: &Counters,
    peer: &Peer,
    ack: &Heartbeat,
    node: usize,
    link: usize,
    now: u64,
) {
    let (Some(row), Some(acked)) =
        (peer.links.get(masked(link, LINK_MASK)), control.acked.get(masked(node, PEER_MASK)))
    else {
        return;
    };
    let own_incarnation = control.incarnation.load();
    // A machine that was replaced may still be running (rule 9).
    let sender_incarnation = if ack.flags & FLAG_INCARNATION == 0 { 0 } else { u64::from(ack.progress) };
    if own_incarnation == 0
        || sender_incarnation < peer.first_incarnation.load()
        || incarnation(ack.sequence) != own_incarnation
        || ack.stamp > now
        || ack.stamp < control.started.load()
    {
        counters.outdated.add(1);
        return;
    }
    peer.host_seen.raise(now);
    if row.acked.raise(ack.sequence) {
        row.ack_received.add(1);
        row.rtt.record(now - ack.stamp);
        row.rtt_sum.add(now - ack.stamp);
    } else {
        row.ack_stale.add(1);
    }
    if acked.raise(ack.stamp) {
        lease::renew(control);
    }
}
