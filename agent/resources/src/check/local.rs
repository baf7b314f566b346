//! What a machine can say about itself: a link, a process, a file. On threads of their own: a lock of the kernel's or a dead disk may
//! hold any of them up.

use std::{fs, io, path::Path};

use baton_netlink::{RequestSocket, link};

/// Whether a network device can carry traffic.
pub(super) async fn link(device: &str) -> Result<(), String> {
    let device = device.to_owned();
    aside(move || {
        let found = RequestSocket::open().and_then(|mut requests| link::by_name(&mut requests, &device));
        let found = found.map_err(|error| error.to_string())?;
        found.complaint().map_or(Ok(()), |why| Err(why.to_owned()))
    })
    .await
}

/// Whether a process of this name runs (the second field of /proc/PID/stat, as `ps -o comm` shows it).
pub(super) async fn process(name: &str) -> Result<(), String> {
    let name = name.to_owned();
    aside(move || {
        let all = fs::read_dir("/proc").map_err(|error| format!("cannot read /proc: {error}"))?;
        let runs = |pid: &Path| {
            // One that has ended meanwhile, or is a zombie, does not run.
            let zombie = || fs::read_to_string(pid.join("stat")).is_ok_and(|stat| stat.contains(") Z "));
            fs::read_to_string(pid.join("comm")).is_ok_and(|comm| comm.trim_end() == name) && !zombie()
        };
        let is_process = |pid: &Path| pid.file_name().is_some_and(|n| n.to_string_lossy().parse::<u32>().is_ok());
        let mut paths = all.flatten().map(|entry| entry.path()).filter(|path| is_process(path));
        if paths.any(|pid| runs(&pid)) { Ok(()) } else { Err("no such process".to_owned()) }
    })
    .await
}

/// Whether a file is there.
pub(super) async fn file(path: &Path) -> Result<(), String> {
    let path = path.to_owned();
    aside(move || fs::metadata(&path).map(drop).map_err(|error: io::Error| error.to_string())).await
}

async fn aside(look: impl FnOnce() -> Result<(), String> + Send + 'static) -> Result<(), String> {
    tokio::task::spawn_blocking(look).await.unwrap_or_else(|error| Err(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::tests::block_on;

    #[test]
    fn what_is_there_is_found_and_what_is_not_is_told() {
        block_on(async {
            let me = fs::read_to_string("/proc/self/comm").unwrap();
            process(me.trim_end()).await.unwrap();
            assert_eq!(process("no such process").await.unwrap_err(), "no such process");
            file(Path::new("/proc/self/stat")).await.unwrap();
            assert!(file(Path::new("/nonexistent/file")).await.unwrap_err().contains("No such file"));
            assert!(link("nonexistent").await.unwrap_err().contains("interface nonexistent"));
        });
    }
}
