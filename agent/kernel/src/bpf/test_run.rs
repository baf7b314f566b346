//! Runs the programs on crafted packets with BPF_PROG_TEST_RUN, for tests and benchmarks. The maps
//! are not pinned.

use std::sync::Arc;

use aya::{
    Ebpf, TestRun, TestRunOptions,
    programs::{Program, ProgramError},
};

use super::object::{self, program_error};
use crate::{ExitMonitor, Flow, GroupMac, KernelConfig, KernelError, Tables, VipRow, maps::GateMaps};

pub use super::object::{
    GATE_EGRESS, GATE_INGRESS, GATE_OTHER, HEARTBEAT_EGRESS, HEARTBEAT_INGRESS, HEARTBEAT_XDP, MAC_EGRESS, MAC_INGRESS,
    STEER_INGRESS,
};

/// The least that a gate must do. See [`Programs::load_reference`].
pub const REFERENCE_GATE: &str = "reference_gate";

/// The tc action that passes the packet to the next program.
pub const TC_NEXT: u32 = u32::MAX;
pub const TC_DROP: u32 = 2;
pub const TC_REDIRECT: u32 = 7;
pub const XDP_DROP: u32 = 1;
pub const XDP_PASS: u32 = 2;
pub const XDP_TX: u32 = 3;

/// The size of the output packet buffer.
const PACKET_MAX: usize = 2048;
/// Field offsets in `struct __sk_buff` (linux/bpf.h). The kernel treats omitted trailing fields as
/// zero.
const MARK_OFFSET: usize = 8;
const INGRESS_IFINDEX_OFFSET: usize = 36;
/// Enough room for the `struct __sk_buff` of current and future kernels.
const CONTEXT_MAX: usize = 1024;

/// The programs, loaded with private tables but not attached.
#[derive(Debug)]
pub struct Programs {
    ebpf: Ebpf,
    maps: GateMaps,
    tables: Arc<Tables>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// The program's return value, such as [`TC_DROP`].
    pub action: u32,
    /// The packet after the run.
    pub packet: Vec<u8>,
    /// The packet's mark after the run, or 0 if no context was passed.
    pub mark: u32,
    /// The time per packet in nanoseconds, as measured by the kernel.
    pub nanos: u64,
}

impl Programs {
    /// Loads the programs and configures their tables like [`crate::attach`], without querying any
    /// interface.
    pub fn load(config: &KernelConfig) -> Result<Self, KernelError> {
        config.validate()?;
        let mut ebpf = object::load(None, true)?;
        let tables = object::tables(&ebpf)?;
        let maps = GateMaps::take(&mut ebpf)?;
        tables.quiesce();
        tables.configure(config);
        tables.publish(config.incarnation);
        Ok(Self { ebpf, maps, tables: Arc::new(tables) })
    }

    /// Makes [`REFERENCE_GATE`] available.
    pub fn load_reference(&mut self) -> Result<(), KernelError> {
        object::classifier(&mut self.ebpf, REFERENCE_GATE)?.load().map_err(program_error(REFERENCE_GATE))
    }

    /// Attaches the exit monitor, the only program that is really attached. Can be called only
    /// once.
    pub fn exits(&mut self) -> Result<ExitMonitor, KernelError> {
        ExitMonitor::attach(&mut self.ebpf, false)
    }

    pub fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.tables)
    }

    /// See [`crate::Kernel::set_vips`].
    pub fn set_vips(&mut self, vips: &[VipRow]) -> Result<(), KernelError> {
        self.maps.set_vips(&self.tables, vips)
    }

    /// Sets the groups' virtual MAC addresses.
    pub fn set_macs(&mut self, macs: &[GroupMac]) -> Result<(), KernelError> {
        self.maps.set_macs(&self.tables, macs)
    }

    /// See [`crate::Kernel::recent_flows`].
    pub fn recent_flows(&mut self, slot: u32) -> Result<Vec<Flow>, KernelError> {
        let (reader, vips) = self.maps.flow_reader();
        reader.recent(slot, self.tables.gates().active_since(slot), &vips)
    }

    /// See [`crate::Kernel::last_multi_packet_flow`].
    pub fn last_multi_packet_flow(&self, slot: u32) -> Result<Option<u64>, KernelError> {
        self.maps.flow_reader().0.last_multi_packet_flow(slot)
    }

    /// See [`crate::Kernel::learn_flows`].
    pub fn learn_flows(&mut self, slot: u32, flows: &[Flow]) -> Result<(), KernelError> {
        self.maps.learn_flows(slot, flows, &self.tables)
    }

    /// Returns the number of instructions that the verifier processed for a program, or `None`
    /// before Linux 5.16. The kernel's limit is one million, and every agent start waits for the
    /// verifier.
    pub fn verified_instructions(&self, program: &'static str) -> Result<Option<u32>, KernelError> {
        let info = match self.ebpf.program(program).ok_or(KernelError::Missing(program))? {
            Program::SchedClassifier(classifier) => classifier.info(),
            Program::Xdp(xdp) => xdp.info(),
            _ => Err(ProgramError::UnexpectedProgramType),
        };
        Ok(info.map_err(program_error(program))?.verified_instruction_count())
    }

    /// Runs a program `repeat` times. Each repetition gets the packet as the previous one left it.
    /// The kernel refuses packets shorter than 14 bytes.
    pub fn run(&self, program: &'static str, packet: &[u8], repeat: u32) -> Result<RunResult, KernelError> {
        self.run_with_context(program, packet, repeat, None)
    }

    /// Runs a tc program once on a packet with a mark.
    pub fn run_marked(&self, program: &'static str, packet: &[u8], mark: u32) -> Result<RunResult, KernelError> {
        self.run_with_context(program, packet, 1, Some(&[(MARK_OFFSET, mark)]))
    }

    /// Runs a tc program once on a packet that was received on the interface `ifindex`.
    pub fn run_forwarded(&self, program: &'static str, packet: &[u8], ifindex: u32) -> Result<RunResult, KernelError> {
        self.run_with_context(program, packet, 1, Some(&[(INGRESS_IFINDEX_OFFSET, ifindex)]))
    }

    fn run_with_context(
        &self,
        program: &'static str,
        packet: &[u8],
        repeat: u32,
        fields: Option<&[(usize, u32)]>,
    ) -> Result<RunResult, KernelError> {
        let mut out = vec![0; PACKET_MAX.max(packet.len() + 64)];
        let context = fields.map(|fields| {
            let mut context = [0; INGRESS_IFINDEX_OFFSET + 4];
            for (at, value) in fields {
                context[*at..at + 4].copy_from_slice(&value.to_ne_bytes());
            }
            context
        });
        let mut context_out = [0; CONTEXT_MAX];
        let options = TestRunOptions {
            data_in: Some(packet),
            data_out: Some(&mut out),
            ctx_in: context.as_ref().map(|context| &context[..]),
            ctx_out: context.is_some().then_some(&mut context_out[..]),
            repeat,
            ..TestRunOptions::default()
        };
        let result = match self.ebpf.program(program).ok_or(KernelError::Missing(program))? {
            Program::SchedClassifier(classifier) => classifier.test_run(options),
            Program::Xdp(xdp) => xdp.test_run(options),
            _ => Err(ProgramError::UnexpectedProgramType),
        }
        .map_err(program_error(program))?;
        out.truncate(result.data_size_out as usize);
        let nanos = u64::try_from(result.duration.as_nanos()).unwrap_or(u64::MAX);
        let [a, b, c, d] = [0, 1, 2, 3].map(|byte| context_out[MARK_OFFSET + byte]);
        Ok(RunResult { action: result.return_value, packet: out, mark: u32::from_ne_bytes([a, b, c, d]), nanos })
    }
}

/// Runs a program once on each packet and returns the run with the median time. This is for packets
/// that must all differ, such as heartbeats. Single runs include cold caches and timer overhead, so
/// they measure higher than repeated runs.
pub fn measure(programs: &Programs, program: &'static str, packets: &[Vec<u8>]) -> Result<RunResult, KernelError> {
    let mut runs: Vec<_> = packets.iter().map(|packet| programs.run(program, packet, 1)).collect::<Result<_, _>>()?;
    runs.sort_by_key(|run| run.nanos);
    let median = runs.len() / 2;
    runs.into_iter().nth(median).ok_or_else(|| KernelError::Config("no packets to measure with".into()))
}
