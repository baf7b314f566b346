//! Passes the Ceph key from its keyring file to a kernel keyring.
//!
//! This keeps the key out of the map request, which stays readable in sysfs, and out of all
//! messages.

use std::{fs, io, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};

/// A key in the calling thread's keyring (keyrings(7)). Dropping it revokes the key.
#[derive(Debug)]
pub struct KeyringKey(libc::c_long);

impl KeyringKey {
    /// Adds a user's key to the thread keyring, under the user's name. The same thread must map the
    /// image.
    ///
    /// # Errors
    /// The key is missing, invalid or rejected. The message never contains the key.
    pub fn new(keyring: &Path, user: &str) -> Result<Self, String> {
        let text = fs::read_to_string(keyring).map_err(|e| format!("cannot read {}: {e}", keyring.display()))?;
        let key = find(&text, user).ok_or_else(|| format!("{} has no key for [{user}]", keyring.display()))?;
        let key = BASE64_STANDARD
            .decode(key)
            .map_err(|_| format!("the key for [{user}] in {} is invalid", keyring.display()))?;
        add(user, &key).map_err(|e| format!("the kernel rejected the key for [{user}] ({e})"))
    }
}

impl Drop for KeyringKey {
    fn drop(&mut self) {
        // SAFETY: the call takes only integers.
        unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_REVOKE, self.0) };
    }
}

fn add(user: &str, key: &[u8]) -> io::Result<KeyringKey> {
    let name = std::ffi::CString::new(user)?;
    // SAFETY: both strings are NUL-terminated, and the length is that of `key`. The kernel copies
    // all of them.
    let id = unsafe {
        libc::syscall(
            libc::SYS_add_key,
            c"ceph".as_ptr(),
            name.as_ptr(),
            key.as_ptr(),
            key.len(),
            libc::KEY_SPEC_THREAD_KEYRING,
        )
    };
    if id < 0 { Err(io::Error::last_os_error()) } else { Ok(KeyringKey(id)) }
}

/// Finds the `key = …` line in a user's section of a keyring file.
fn find<'t>(text: &'t str, user: &str) -> Option<&'t str> {
    let mut section = "";
    text.lines().map(str::trim).find_map(|line| {
        if let Some(name) = line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            section = name.trim();
        }
        let (key, value) = line.split_once('=')?;
        (section == user && key.trim() == "key").then(|| value.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[mon.]\n\tkey = bW9u\n[client.baton]\n\tcaps mon = \"profile rbd\"\n\tkey = c2VjcmV0!=\n";

    #[test]
    fn key_is_found_in_its_section_and_never_appears_in_errors() {
        assert_eq!(find(TEXT, "client.baton"), Some("c2VjcmV0!="));
        assert_eq!(find(TEXT, "client.admin"), None);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keyring");
        let error = |user: &str| KeyringKey::new(&file, user).unwrap_err();
        assert!(error("client.baton").contains("cannot read"));
        fs::write(&file, TEXT).unwrap();
        assert!(error("client.admin").ends_with("has no key for [client.admin]"));
        let damaged = error("client.baton");
        assert!(damaged.contains("is invalid") && !damaged.contains("c2Vj"), "{damaged}");
    }
}
