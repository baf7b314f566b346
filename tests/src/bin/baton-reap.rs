//! Removes the processes, namespaces, mounts and directories that killed lab runs left behind.

fn main() {
    baton_lab::lab_dir::reap();
}
