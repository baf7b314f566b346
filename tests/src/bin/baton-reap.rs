//! Removes the processes, namespaces, mounts and directories that killed lab runs left behind.

#![forbid(unsafe_code)]

fn main() {
    baton_lab::lab_dir::reap();
}
