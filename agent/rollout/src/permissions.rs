//! The owner, the mode and the extended attributes of a file, which include its access control
//! list (ACL) and its security label.

use std::{
    collections::BTreeMap,
    fmt,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
};

use rustix::{
    fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use baton_host::process::account;

const ACL: &str = "system.posix_acl_access";
/// These attributes vouch for the old contents.
const NOT_COPIED: [&str; 3] = ["security.capability", "security.evm", "security.ima"];
/// The kernel's limit for a value and for the list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// The IDs of an account can differ between machines, so these are names where possible.
    user: String,
    group: String,
    pub mode: u32,
    attributes: BTreeMap<String, Vec<u8>>,
}

impl Permissions {
    pub fn of_root(mode: u32) -> Self {
        Self {
            user: account::user_name(0),
            group: account::group_name(0),
            mode: mode & 0o777,
            attributes: BTreeMap::new(),
        }
    }

    pub fn read(file: &File) -> io::Result<Self> {
        let (metadata, mut buffer) = (file.metadata()?, vec![0; ATTRIBUTE_BYTES_MAX]);
        let length = match flistxattr(file, &mut buffer[..]) {
            Err(Errno::NOTSUP) => 0,
            length => length?,
        };
        let (names, mut attributes) = (String::from_utf8_lossy(&buffer[..length]).into_owned(), BTreeMap::new());
        for name in names.split_terminator('\0').filter(|name| !NOT_COPIED.contains(name)) {
            let length = fgetxattr(file, name, &mut buffer[..])?;
            attributes.insert(name.to_owned(), buffer[..length].to_vec());
        }
        // New contents never inherit the set-user-ID bit.
        let mode = metadata.mode() & if metadata.is_dir() { 0o7777 } else { 0o777 };
        Ok(Self {
            user: account::user_name(metadata.uid()),
            group: account::group_name(metadata.gid()),
            mode,
            attributes,
        })
    }

    pub fn is_public(&self) -> bool {
        self.mode & 0o004 != 0
    }

    pub fn grants_the_same(&self, other: &Self) -> bool {
        (&self.user, &self.group, self.mode, self.attributes.get(ACL))
            == (&other.user, &other.group, other.mode, other.attributes.get(ACL))
    }

    /// Adds the labels and other attributes of the file that is replaced, because they follow each
    /// machine's own policy.
    pub fn with_labels_of(mut self, old: Self) -> Self {
        self.attributes.extend(old.attributes.into_iter().filter(|(name, _)| name != ACL));
        self
    }

    pub fn without_attributes(self) -> Self {
        Self { attributes: BTreeMap::new(), ..self }
    }

    pub fn apply(&self, file: &File) -> io::Result<()> {
        fchown(file, Some(account::user_id(&self.user)?), Some(account::group_id(&self.group)?))?;
        // The file may have inherited an ACL from its directory.
        match fremovexattr(file, ACL) {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
        for (name, value) in &self.attributes {
            match fsetxattr(file, name, value, XattrFlags::empty()) {
                Err(Errno::NOTSUP) if name != ACL => {}
                result => result.map_err(|error| io::Error::other(format!("cannot set {name}: {error}")))?,
            }
        }
        file.set_permissions(fs::Permissions::from_mode(self.mode))
    }
}

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acl = if self.attributes.contains_key(ACL) { ", with an ACL" } else { "" };
        write!(f, "owner {}:{}, mode {:04o}{acl}", self.user, self.group, self.mode)
    }
}
