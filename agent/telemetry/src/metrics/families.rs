//! Encodes families of gauges, counters and histograms.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, LabelSetEncoder, MetricEncoder, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Unit,
};

use super::NO_LABELS;
use crate::histogram::Log2Histogram;

/// Label names and their values.
struct Labels<'l>(&'l [(&'l str, &'l str)]);

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        self.0.encode(encoder)
    }
}

/// Encodes one metric family per call. A family without samples is omitted.
pub(super) struct FamilyEncoder<'a>(pub DescriptorEncoder<'a>);

impl FamilyEncoder<'_> {
    pub fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.gauges(name, help, None, [(&NO_LABELS[..], value)])
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.counters(name, help, [(&NO_LABELS[..], value)])
    }

    pub fn gauges<'l, L: AsRef<[(&'l str, &'l str)]>>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        samples: impl IntoIterator<Item = (L, f64)>,
    ) -> fmt::Result {
        self.family(name, help, unit, MetricType::Gauge, samples, |v, e| ConstGauge::new(*v).encode(e))
    }

    pub fn counters<'l, L: AsRef<[(&'l str, &'l str)]>>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, u64)>,
    ) -> fmt::Result {
        self.family(name, help, None, MetricType::Counter, samples, |v, e| ConstCounter::new(*v).encode(e))
    }

    /// Encodes histograms whose unit is seconds.
    pub fn histograms<'l, 'h, L: AsRef<[(&'l str, &'l str)]>>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, &'h Log2Histogram)>,
    ) -> fmt::Result {
        self.family(name, help, Some(Unit::Seconds), MetricType::Histogram, samples, |h, mut e| {
            e.encode_histogram::<NoLabelSet>(h.sum_seconds(), h.count(), &h.prometheus_buckets(), None)
        })
    }

    pub fn family<'l, L: AsRef<[(&'l str, &'l str)]>, T>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        kind: MetricType,
        samples: impl IntoIterator<Item = (L, T)>,
        write: impl Fn(&T, MetricEncoder<'_>) -> fmt::Result,
    ) -> fmt::Result {
        let mut samples = samples.into_iter().peekable();
        if samples.peek().is_none() {
            return Ok(());
        }
        let mut family = self.0.encode_descriptor(name, help, unit.as_ref(), kind)?;
        for (labels, value) in samples {
            if labels.as_ref().is_empty() {
                // A sample without labels is the only one in its family, and has no braces.
                return write(&value, family);
            }
            write(&value, family.encode_family(&Labels(labels.as_ref()))?)?;
        }
        Ok(())
    }
}
