//! Shared helpers of the resource tests: private namespaces, a runtime like the executor's, and
//! commands that must succeed.

use std::{
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use baton_resources::{Operation, ResourceError, Timeouts, Work};
use tempfile::TempDir;

/// The timeout of every wait.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The environment variable that is set when a test runs inside its namespaces.
const INSIDE: &str = "BATON_TEST_INSIDE";

/// Runs a test in its own mount and PID namespaces, and in `extra_namespaces` (options of
/// unshare(1)). The test cannot kill unrelated processes, and its own processes end with it.
pub fn isolated(extra_namespaces: &[&str], test: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        return test();
    }
    let name = thread::current().name().unwrap().to_owned();
    let mut command = Command::new("unshare");
    command.args(extra_namespaces).args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    // Process 1 has to reap orphans, which a shell does and the test binary does not.
    command.args(["sh", "-c", "\"$0\" \"$@\"; exit $?"]).arg(std::env::current_exe().unwrap());
    let out = command.args(["--exact", &name, "--nocapture", "--test-threads=1"]).env(INSIDE, "1").output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout);
    assert!(
        out.status.success() && stdout.contains("1 passed"),
        "in its namespaces (run as root): {stdout}{}",
        String::from_utf8_lossy(&out.stderr)
    );
}

/// A temporary directory, and a runtime for resource operations.
pub struct Harness {
    pub dir: TempDir,
    runtime: tokio::runtime::Runtime,
}

impl Harness {
    pub fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { dir: tempfile::tempdir().unwrap(), runtime }
    }

    /// Runs an operation to completion.
    pub fn complete<T>(&self, work: Work<'_, T>) -> Result<T, ResourceError> {
        self.runtime.block_on(work.within(TIMEOUT * 2, "the resource of the test", Operation::Monitor))
    }

    /// Runs an operation, and cancels it if it is still pending after the given time.
    pub fn cancel_after<T>(&self, work: Work<'_, T>, after: Duration) -> Option<Result<T, ResourceError>> {
        let Work::Pending(future) = work else { panic!("the work should be pending") };
        self.runtime.block_on(async { tokio::time::timeout(after, future).await.ok() })
    }
}

/// Returns the same timeout for all operations.
pub fn timeouts(limit: Duration) -> Timeouts {
    Timeouts::all(limit)
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(program: &str, args: &[&str]) -> String {
    let out = Command::new(program).args(args).output().unwrap();
    assert!(out.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

/// Waits for a condition.
pub fn until(mut condition: impl FnMut() -> bool, message: &str) {
    let limit = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < limit, "timed out: {message}");
        thread::sleep(Duration::from_millis(5));
    }
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
