//! The version of Baton and the commit that it was built from.

use std::sync::OnceLock;

/// The release number, such as `0.2.0`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Records the commit. The binary supplies it at run time, so that a new commit does not recompile
/// every crate.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The abbreviated hash of the commit, or `unknown` for a build from outside a Git repository.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// The release number with the commit, such as `0.2.0 (1a2b3c4d5e)`.
#[must_use]
pub fn full() -> String {
    format!("{VERSION} ({})", commit())
}
