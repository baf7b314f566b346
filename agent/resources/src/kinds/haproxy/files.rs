//! HAProxy's part in a change of files.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{Setup, cfg::tokenize, check, invocation::Invocation, launch, preflight};
use crate::{FileEffect, FileHooks};
use baton_host::{files::parent_dir, process::Process};

/// The files that HAProxy loads together with a certificate.
const COMPANIONS: [&str; 4] = ["key", "ocsp", "issuer", "sctl"];

impl FileHooks for Setup {
    /// Too many keywords and converters take a file to list them, so every word or argument counts
    /// that names an existing path. The worst result is a reload that was not needed.
    fn files(&self) -> Vec<PathBuf> {
        let invocation = launch::invocation(self).0;
        let mut unread = invocation.files();
        let mut read = BTreeSet::new();
        let mut bases: BTreeSet<PathBuf> =
            unread.iter().map(|file| parent_dir(file).to_owned()).chain(invocation.directory).collect();
        let mut words = BTreeSet::new();
        while let Some(file) = unread.pop() {
            let (Ok(bytes), true) = (fs::read(&file), read.insert(file)) else { continue };
            for tokens in String::from_utf8_lossy(&bytes).lines().map(tokenize) {
                for pair in tokens.windows(2) {
                    match &*pair[0] {
                        "crt-base" | "ca-base" | "key-base" | "origin" => bases.extend([PathBuf::from(&pair[1])]),
                        "crt-list" => unread.extend(bases.iter().map(|base| base.join(&pair[1]))),
                        _ => {}
                    }
                }
                let arguments = tokens.iter().flat_map(|token| token.split(['(', ')', ',', '[', ']', '@', '"', '\'']));
                words.extend(arguments.filter(|word| word.contains(char::is_alphanumeric)).map(str::to_owned));
            }
        }
        let named =
            words.iter().flat_map(|word| bases.iter().map(move |base| base.join(word))).filter(|path| path.exists());
        let with_companions = named.flat_map(|path| {
            let companions =
                COMPANIONS.map(|extension| [path.with_added_extension(extension), path.with_extension(extension)]);
            companions.into_iter().flatten().chain([path])
        });
        with_companions.chain(invocation.sources).collect()
    }

    fn validate(&self) -> Result<(), String> {
        preflight::examine_for_reload(self).map(drop)
    }

    fn effect(&self) -> FileEffect {
        FileEffect::Reload
    }
}

/// Validates a configuration file of an HAProxy that runs on this machine without a `[[group.haproxy]]`
/// section. Returns `None` if no such HAProxy has loaded the file.
pub fn validate_unmanaged(file: &Path) -> Option<Result<(), String>> {
    let mut processes = Process::in_current_netns().filter(|it| it.name().is_ok_and(|name| name == "haproxy"));
    let (invocation, master) =
        processes.find_map(|process| Some((Invocation::of_process(&process, file)?, process)))?;
    let link = fs::read_link(format!("/proc/{}/exe", master.pid())).ok()?;
    // After an upgrade, the next start uses the new file at the same path.
    let binary = Path::new(link.to_str()?.trim_end_matches(" (deleted)"));
    binary.is_file().then(|| check::run(binary, file, &invocation, Some(&master)))
}
