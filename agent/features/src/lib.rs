//! This crate has no code. It exists to unify the features of dependencies (see Cargo.toml).
