//! Reads the order of a TCX chain with one system call. aya opens every program in the chain for that,
//! which is too slow for a check that runs several times per second.

use std::io;

use aya::programs::TcAttachType;

const PROG_QUERY: libc::c_int = 16;
const TCX_INGRESS: u32 = 46;
const TCX_EGRESS: u32 = 47;
/// BPF_MPROG_MAX in the kernel.
const PROGRAMS_MAX: usize = 64;

/// The `query` member of `union bpf_attr`.
#[derive(Default)]
#[repr(C)]
struct Query {
    ifindex: u32,
    attach_type: u32,
    flags: [u32; 2],
    program_ids: u64,
    count: u32,
    padding: u32,
    /// Three optional arrays, and the revision, which the kernel always writes.
    rest: [u64; 4],
}

/// Returns the IDs of the attached programs, in the order in which they run.
pub(crate) fn chain(ifindex: u32, direction: TcAttachType) -> io::Result<Vec<u32>> {
    let mut ids = vec![0; PROGRAMS_MAX];
    let mut query = Query {
        ifindex,
        attach_type: if direction == TcAttachType::Ingress { TCX_INGRESS } else { TCX_EGRESS },
        program_ids: ids.as_mut_ptr() as u64,
        count: PROGRAMS_MAX as u32,
        ..Query::default()
    };
    // SAFETY: The kernel writes only to `query`, and at most `count` IDs to `ids`. Both outlive the call.
    if unsafe { libc::syscall(libc::SYS_bpf, PROG_QUERY, &raw mut query, size_of::<Query>()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    ids.truncate(query.count as usize);
    Ok(ids)
}
