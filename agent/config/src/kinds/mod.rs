//! The kinds of `[[group.resource]]`.
//!
//! A kind has one folder, `agent/resources/src/WORD`, where `WORD` is what `kind = "…"` says. In it, `config.rs` has the kind's keys and
//! belongs to this crate; everything else is what the kind does, and belongs to `baton-resources`. To add one:
//!
//! 1. Make the folder. `config.rs` has a type for the keys, which implements [`Keys`]; `mod.rs` has the resource, and implements
//!    `Resource` for it and `Build` for the keys. `script` is the smallest to begin with.
//! 2. Add its line to [`kinds!`](crate::kinds) below, and its module to `agent/resources/src/lib.rs`.
//! 3. Write `docs/reference/resources/WORD.md`; a test reads the examples in it.
//!
//! Whatever is left out of this, the compiler or that test names.

mod keys;
#[cfg(test)]
mod tests;

use serde::Serialize;

use self::keys::Keys;
use super::{
    diagnostic::{Diagnostics, did_you_mean},
    reader::{Located, Table},
};

/// Hands the list of all kinds to the macro `$with`, behind what that is given besides: for each its word, and the type of its keys.
#[macro_export]
macro_rules! kinds {
    ($with:ident $($besides:tt)*) => {
        $with! {
            $($besides)*
            /// A program that is called to start, stop and look.
            script: Script,
            /// A program that Baton supervises.
            process: Process,
            /// A unit of systemd.
            systemd: Systemd,
            /// Something that must hold.
            check: Check,
            /// A replicated device.
            drbd: Drbd,
            /// A filesystem that is mounted.
            filesystem: Filesystem,
            /// What an OCF resource agent runs.
            ocf: Ocf,
            /// A container of LXC.
            lxc: Lxc,
            /// A guest of QEMU, by libvirt.
            libvirt: Libvirt,
            /// An image of Ceph that is mapped.
            rbd: Rbd,
            /// Volumes of LVM that are active.
            lvm: Lvm,
        }
    };
}

macro_rules! declare {
    ($($(#[$doc:meta])* $word:ident: $keys:ident,)*) => {
        #[path = "../../../resources/src"]
        mod folders {
            $(pub mod $word {
                pub mod config;
            })*
        }
        $(pub use self::folders::$word::config::*;)*

        /// What a resource is.
        #[derive(Clone, Debug, PartialEq, Serialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind {
            $($(#[$doc])* $keys($keys),)*
        }

        /// The word of each kind in the file, and who reads its keys.
        const KINDS: &[(&str, Read)] = &[$((stringify!($word), |t, m| $keys::read(t, m).map(Kind::$keys)),)*];

        impl Kind {
            /// Its word in the file.
            pub const fn word(&self) -> &'static str {
                match self {
                    $(Self::$keys(_) => stringify!($word),)*
                }
            }

            /// What its keys say, whichever kind it is.
            pub(super) fn keys(&self) -> &dyn Keys {
                match self {
                    $(Self::$keys(keys) => keys,)*
                }
            }
        }
    };
}

type Read = fn(&mut Table<'_, '_>, &mut Diagnostics<'_>) -> Option<Kind>;

kinds!(declare);

impl Kind {
    /// What it holds on a machine while it runs, and what a stop goes by. Under the same name with something else here, it would be another
    /// resource, and leave this one behind. `None`: a stop finds it by its name, or it is not known what it holds.
    pub fn holds(&self) -> Option<String> {
        self.keys().holds()
    }

    /// Whether a stop ends what is held in these words ([`Self::holds`]).
    pub fn ends(&self, held: &str) -> bool {
        self.keys().ends(held)
    }

    /// Whether a planned move takes it along as it runs.
    pub fn migrates(&self) -> bool {
        self.keys().migrates()
    }
}

/// Reads the keys of the kind that the table names. `None` after a mistake that leaves no resource.
pub(super) fn read(kind: &Located<String>, t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Kind> {
    let words = || KINDS.iter().map(|(word, _)| *word);
    let Some((_, read)) = KINDS.iter().find(|(word, _)| *word == kind.value) else {
        let hint = did_you_mean(&kind.value, words());
        let known = words().collect::<Vec<_>>().join(", ");
        let help = match kind.value.as_str() {
            probe @ ("http" | "https" | "tcp" | "ping") => format!("use `kind = \"check\"` with the key `{probe}`"),
            _ => format!("the kinds are: {known}"),
        };
        m.error(&kind.span, format!("unknown resource kind \"{}\"{hint}", kind.value), help);
        t.allow_unknown_keys();
        return None;
    };
    read(t, m)
}
