//! This crate has no code. `cargo hakari` manages its dependencies.

#![forbid(unsafe_code)]
