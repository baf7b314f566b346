//! An empty build script. Cargo resolves the features of build dependencies only for crates that
//! have one.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
