//! Stores what the tie-breaker of the next agent needs to know.

use std::{fs, io, path::Path, sync::mpsc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tracing::warn;

use crate::fencing::permission::Boot;
use baton_cluster::pair::{BootRecord, NetworkEvent, PartnerRecord, Records};
use baton_host::{files::AtomicFile, repeats::Repeats, workers};

/// The file in `data_dir`.
const PARTNER_FILE: &str = "partner.json";
/// The file in `run_dir`.
const BOOT_FILE: &str = "tie-breaker.json";

#[derive(Serialize, Deserialize)]
struct BootFile {
    boot: Boot,
    record: BootRecord,
}

/// Each file has its own thread, so that a disk that hangs delays neither the probes nor the other file.
pub(super) struct RecordStore {
    records: Records,
    partner: mpsc::Sender<PartnerRecord>,
    boot: mpsc::Sender<BootRecord>,
}

impl RecordStore {
    pub fn open(data_dir: &Path, run_dir: &Path, report: impl Fn(NetworkEvent) + Send + 'static) -> io::Result<Self> {
        let (partner_path, boot_path, boot) = (data_dir.join(PARTNER_FILE), run_dir.join(BOOT_FILE), Boot::current()?);
        let stored = read::<BootFile>(&boot_path).filter(|file| file.boot.is(&boot));
        let records = Records {
            partner: read(&partner_path).unwrap_or_default(),
            boot: stored.map(|file| file.record).unwrap_or_default(),
        };
        Ok(Self {
            records,
            partner: spawn_writer(PARTNER_FILE, move |record| {
                write(AtomicFile::durable(&partner_path), &record).map(|()| report(NetworkEvent::Stored(record)))
            })?,
            boot: spawn_writer(BOOT_FILE, move |record| {
                write(AtomicFile::concurrent(&boot_path), &BootFile { boot: boot.clone(), record })
            })?,
        })
    }

    pub const fn records(&self) -> Records {
        self.records
    }

    pub fn save(&mut self, records: Records) {
        // The threads exit only after this handle is dropped.
        if records.partner != self.records.partner {
            self.partner.send(records.partner).ok();
        }
        if records.boot != self.records.boot {
            self.boot.send(records.boot).ok();
        }
        self.records = records;
    }
}

/// Tells the next agent that an operator has confirmed that the other node is off.
pub fn leave_confirmation(run_dir: &Path) -> io::Result<()> {
    write(
        AtomicFile::concurrent(&run_dir.join(BOOT_FILE)),
        &BootFile { boot: Boot::current()?, record: BootRecord::CONFIRMED },
    )
}

fn spawn_writer<T: Send + 'static>(
    file: &'static str,
    store: impl Fn(T) -> io::Result<()> + Send + 'static,
) -> io::Result<mpsc::Sender<T>> {
    let (sender, records) = mpsc::channel();
    workers::PAIR_RECORDS.spawn(move || {
        let mut failures = Repeats::default();
        while let Ok(record) = workers::receive(&records, None) {
            if let Err(error) = store(records.try_iter().last().unwrap_or(record))
                && failures.failed()
            {
                warn!(file, %error, "cannot save the state of the tie-breaker; check the free space");
            }
        }
    })?;
    Ok(sender)
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write(file: AtomicFile<'_>, contents: &impl Serialize) -> io::Result<()> {
    file.write(serde_json::to_vec(contents)?)
}
