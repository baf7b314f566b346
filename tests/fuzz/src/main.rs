//! Runs libFuzzer on the parser that has the same name as this binary.

#![no_main]

use std::sync::LazyLock;

use baton as _;
use baton_parsers::{Parser, find};
use libfuzzer_sys::fuzz_target;

static PARSER: LazyLock<&Parser> =
    LazyLock::new(|| find(env!("CARGO_BIN_NAME")).expect("each fuzz binary is named after a parser"));

fuzz_target!(|bytes: &[u8]| (PARSER.read)(bytes));
