//! A foreign tc program that ends its chain, so that later programs never see the packet.

use std::{os::fd::RawFd, path::Path};

use aya::programs::SchedClassifier;

const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_OBJ_PIN: libc::c_int = 6;
const BPF_PROG_TYPE_SCHED_CLS: u32 = 3;

/// The first fields of `union bpf_attr` for `BPF_PROG_LOAD`.
#[repr(C)]
struct ProgLoadAttr {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
    log: [u32; 4],
    version: u32,
    flags: u32,
    name: [u8; 16],
}

/// The fields of `union bpf_attr` for `BPF_OBJ_PIN`.
#[repr(C)]
struct ObjPinAttr {
    path: u64,
    fd: u32,
    flags: u32,
}

fn bpf<T>(command: libc::c_int, attribute: &T) -> RawFd {
    // SAFETY: The size matches the attribute, whose pointers are valid during the call.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attribute), size_of::<T>()) };
    assert!(done >= 0, "bpf({command}): {}", std::io::Error::last_os_error());
    RawFd::try_from(done).expect("a descriptor")
}

/// Loads the program and pins it in a BPF file system.
pub fn load(mount: &Path) -> SchedClassifier {
    // r0 = TC_ACT_OK; exit.
    let instructions: [u64; 2] = [0xb7, 0x95];
    let load = ProgLoadAttr {
        kind: BPF_PROG_TYPE_SCHED_CLS,
        count: 2,
        instructions: instructions.as_ptr() as u64,
        license: c"GPL".as_ptr() as u64,
        log: [0; 4],
        version: 0,
        flags: 0,
        name: *b"stranger\0\0\0\0\0\0\0\0",
    };
    let fd = bpf(BPF_PROG_LOAD, &load);
    let path = mount.join("stranger");
    let name = std::ffi::CString::new(path.to_str().expect("plain")).expect("no NUL");
    bpf(BPF_OBJ_PIN, &ObjPinAttr { path: name.as_ptr() as u64, fd: fd as u32, flags: 0 });
    // SAFETY: The descriptor is open, and is not used again.
    unsafe { libc::close(fd) };
    SchedClassifier::from_pin(path).expect("open the pin")
}
