//! Tests of an RBD image that is already mapped. Regular files imitate the driver's sysfs files,
//! because few machines have the module loaded.

use std::{fs, path::Path, thread};

use baton_resources::rbd::config::{self, Driver};
use baton_resources::{Health, Notifier, Resource as _, rbd::Rbd};

use crate::lab::{Lab, TIMEOUT, context, isolated, run, until};

const DEVICE: &str = "/sys/bus/rbd/devices/0";
/// The control file for unmap requests.
const REMOVE: &str = "/sys/bus/rbd/remove";

/// Fakes a mapping of the image "db" through the msgr1 port, and returns a resource that is
/// configured with the msgr2 port.
fn mapped(lab: &Lab) -> Rbd {
    run("mount", &["-t", "tmpfs", "driver", "/sys/bus"]);
    fs::create_dir_all(DEVICE).unwrap();
    fs::write(REMOVE, "").unwrap();
    let config_info = "192.0.2.1:6789 name=baton,noshare,exclusive rbd db -";
    for (file, text) in [
        ("config_info", config_info),
        ("pool", "rbd"),
        ("pool_ns", ""),
        ("name", "db"),
        ("current_snap", "-"),
        ("client_addr", "192.0.2.9:0/1234"),
        ("major", "4095"),
        ("minor", "0"),
    ] {
        fs::write(Path::new(DEVICE).join(file), format!("{text}\n")).unwrap();
    }
    let spec = config::Rbd {
        driver: Driver::Kernel,
        monitors: vec!["192.0.2.1:3300".parse().unwrap()],
        user: "baton".to_owned(),
        keyring: "/k".into(),
        pool: "rbd".to_owned(),
        namespace: None,
        image: "db".to_owned(),
        snapshot: None,
        options: Vec::new(),
        force: true,
    };
    // This notifier has no access to the Raft log, so every claim fails.
    Rbd::new(&lab.common(TIMEOUT), &spec, &Notifier::new(|_| {}))
}

#[test]
fn refused_claim_does_not_unmap_an_existing_mapping() {
    isolated(|lab| {
        let mut image = mapped(lab);
        assert!(lab.complete(image.start(&context())).is_err());
        assert_eq!(fs::read_to_string(REMOVE).unwrap(), "", "an existing mapping was unmapped");
        assert_eq!(lab.complete(image.probe()), Ok(Health::Running));
    });
}

#[test]
fn stop_unmaps_an_image_mapped_through_another_monitor_port() {
    isolated(|lab| {
        let mut image = mapped(lab);
        let driver = thread::spawn(|| {
            until(|| !fs::read_to_string(REMOVE).unwrap().is_empty(), "no unmap request arrived");
            fs::remove_dir_all(DEVICE).unwrap();
        });
        lab.complete(image.stop(&context())).unwrap();
        driver.join().unwrap();
        assert_eq!(fs::read_to_string(REMOVE).unwrap(), "0");
        assert_eq!(lab.complete(image.probe()), Ok(Health::Stopped));
    });
}
