//! Makes the resource that the configuration describes.

use super::{Common, Notifier, Resource};
use baton_config::Kind;

/// The keys of a kind, of which its resource is made.
pub trait Build {
    /// The resource. Nothing is started, and nothing is looked at.
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource>;
}

macro_rules! build {
    (($kind:expr, $common:expr, $notifier:expr) $($(#[$doc:meta])* $word:ident: $keys:ident,)*) => {
        match $kind {
            $(Kind::$keys(keys) => keys.build($common, $notifier),)*
        }
    };
}

/// The resource of a kind. Nothing is started, and nothing is looked at.
pub fn build(common: Common, kind: &Kind, notifier: &Notifier) -> Box<dyn Resource> {
    baton_config::kinds!(build(kind, &common, notifier))
}
