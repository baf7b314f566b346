//! The fingerprints of a worker's certificates.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::{Earlier, Origin, Source, add_to_checksum};
use crate::{
    changes::{Baseline, Gap, Key, Scan, Setting, Value},
    runtime::RuntimeError,
    settings::query_if_supported,
    worker::{Worker, escape},
};

pub(crate) struct Certificates {
    origin: Arc<Origin>,
    /// The first scan takes this.
    earlier: Option<Earlier>,
    known: BTreeMap<Key, Setting>,
    gap: Option<Gap>,
}

impl Certificates {
    pub fn new(origin: Arc<Origin>, earlier: Earlier) -> Self {
        Self { origin, earlier: Some(earlier), known: BTreeMap::new(), gap: None }
    }

    /// Lists the certificates, except those of an open transaction.
    pub fn names(worker: &Worker) -> Result<Vec<String>, RuntimeError> {
        let listing = query_if_supported(worker, "show ssl cert")?;
        Ok(listing
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with(['#', '*']))
            .map(str::to_owned)
            .collect())
    }

    fn find_loaded(&mut self, name: &str, current: &str) -> Value {
        if let Some(fingerprint) = self.origin.content(name).as_deref().and_then(fingerprint_of_pem) {
            return Some(fingerprint.into());
        }
        // A name with `@` belongs to a `crt-store`, and is not a path.
        if !name.starts_with('@') && self.origin.is_missing(name) {
            return None;
        }
        if !name.starts_with('@') || !self.origin.is_new {
            self.gap = Some(Gap::UnknownBaseline);
        }
        Some(current.into())
    }
}

impl Baseline for Certificates {
    fn loaded(&self, key: &str) -> Option<Value> {
        Some(self.known.get(key).and_then(|setting| setting.loaded.clone()))
    }

    fn is_assumed(&self, _key: &str) -> bool {
        self.gap.is_some()
    }
}

impl Source for Certificates {
    fn scan(&mut self, worker: &Worker) -> Result<Scan, RuntimeError> {
        let names = Self::names(worker)?;
        let details = worker.query_all(names.iter().map(|name| format!("show ssl cert {}", escape(name))))?;
        let current = parse_fingerprints(&details);
        if let Some(earlier) = self.earlier.take() {
            self.known = earlier;
            for (name, fingerprint) in &current {
                if !self.known.contains_key(*name) {
                    let loaded = self.find_loaded(name, fingerprint);
                    self.known.insert((*name).into(), Setting { value: None, loaded });
                }
            }
        }
        let mut scan = Scan { gap: self.gap, ..Scan::default() };
        self.known.retain(|_, setting| setting.loaded.is_some());
        self.known.values_mut().for_each(|setting| setting.value = None);
        for (name, fingerprint) in current {
            add_to_checksum(&mut scan.checksum, name, fingerprint);
            self.known.entry(name.into()).or_default().value = Some(fingerprint.into());
        }
        let changed = self.known.iter().filter(|(_, setting)| setting.is_changed());
        scan.changes = changed.map(|(name, setting)| (name.clone(), setting.clone())).collect();
        Ok(scan)
    }
}

pub(super) fn parse_fingerprints(text: &str) -> BTreeMap<&str, &str> {
    let mut fingerprints = BTreeMap::new();
    let mut name = None;
    for line in text.lines() {
        if let Some(file) = line.strip_prefix("Filename: ") {
            name = Some(file);
        } else if let Some(fingerprint) = line.strip_prefix("SHA1 FingerPrint: ") {
            fingerprints.extend(name.take().map(|name| (name, fingerprint)));
        }
    }
    fingerprints
}

/// HAProxy identifies a certificate only by SHA-1.
pub(super) fn fingerprint_of_pem(text: &str) -> Option<String> {
    let (body, _) = text.split_once("-----BEGIN CERTIFICATE-----")?.1.split_once("-----END")?;
    let der = STANDARD.decode(body.split_ascii_whitespace().collect::<String>()).ok()?;
    Some(data_encoding::HEXUPPER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &der).as_ref()))
}
