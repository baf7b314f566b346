//! Makes the resource that the configuration describes.

use super::{Notifier, Resource, ResourceInfo, everywhere::Everywhere};
use baton_config::{self as config, FailurePolicy, Kind};

/// The keys of a kind, of which its resource is made.
pub trait Build {
    /// The resource. Nothing is started, and nothing is looked at.
    fn build(&self, common: &ResourceInfo, notifier: &Notifier) -> Box<dyn Resource>;
}

macro_rules! build {
    (($kind:expr, $common:expr, $notifier:expr) $($(#[$doc:meta])* $word:ident: $keys:ident,)*) => {
        match $kind {
            $(Kind::$keys(keys) => keys.build($common, $notifier),)*
        }
    };
}

/// A resource of the configuration. Nothing is started, and nothing is looked at.
pub fn configured(common: ResourceInfo, resource: &config::Resource, notifier: &Notifier) -> Box<dyn Resource> {
    if !resource.everywhere {
        return build(common, &resource.kind, notifier);
    }
    let required = resource.on_failure != FailurePolicy::Ignore;
    let service = |notifier: &Notifier| build(common.clone(), &resource.kind, notifier);
    Box::new(Everywhere::new(&common, required, notifier, service))
}

/// The resource of a kind. Nothing is started, and nothing is looked at.
pub fn build(common: ResourceInfo, kind: &Kind, notifier: &Notifier) -> Box<dyn Resource> {
    baton_config::kinds!(build(kind, &common, notifier))
}
