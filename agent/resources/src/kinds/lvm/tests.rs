use std::sync::mpsc::channel;

use super::*;
use crate::common::tests::{block_on, common, context, done};

#[test]
fn stop_waits_for_the_activation_of_a_cancelled_start() {
    let dir = tempfile::tempdir().unwrap();
    let spec = config::Lvm {
        vg: "no-such-group".to_owned(),
        volumes: Vec::new(),
        mark: config::Mark::SystemId,
        devices: Vec::new(),
        sibling_volumes: Vec::new(),
    };
    block_on(async {
        let mut volumes = Lvm::new(&common(dir.path(), "volumes"), &spec);
        let (release, held) = channel::<()>();
        let in_progress = move |_: &Tools, _| Ok(held.recv().is_ok());
        let start = volumes.call(Operation::Start, "the activation", Instant::now(), in_progress);
        start.await.unwrap_err();
        let usual = volumes.common.timeouts;
        volumes.common.timeouts = Timeouts::all(Duration::from_millis(50));
        let error = volumes.deactivate().await.unwrap_err().to_string();
        assert!(error.contains("the activation has been blocked"), "{error}");
        release.send(()).unwrap();
        volumes.common.timeouts = usual;
        done(volumes.stop(&context(1))).await.unwrap();
    });
}
