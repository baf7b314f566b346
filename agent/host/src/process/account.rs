//! User and group lookup through the name service (getpwnam_r(3), getgrnam_r(3), getgrouplist(3)),
//! which also covers LDAP.

use std::{ffi::CString, io, mem::MaybeUninit, path::PathBuf, ptr};

/// The limit for the lookup buffer. A group entry contains the names of all its members, possibly
/// thousands.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The kernel's NGROUPS_MAX.
const GROUPS_MAX: usize = 65_536;

/// The credentials that a command runs with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    /// All groups that the user belongs to.
    pub groups: Vec<u32>,
    pub home: PathBuf,
}

impl Account {
    /// Looks up a user by name or ID. `group` overrides the primary group. This call may block on
    /// the name service.
    ///
    /// # Errors
    /// Returns `NotFound` if the user or group does not exist.
    pub fn find(user: &str, group: Option<&str>) -> io::Result<Self> {
        let missing = |what: &str, name: &str| {
            io::Error::new(io::ErrorKind::NotFound, format!("{what} \"{name}\" does not exist"))
        };
        let mut account = lookup_user(user)?.ok_or_else(|| missing("user", user))?;
        if let Some(group) = group {
            account.gid = match group.parse() {
                Ok(gid) => gid,
                Err(_) => lookup_group(group)?.ok_or_else(|| missing("group", group))?,
            };
        }
        account.groups = supplementary_groups(&account.name, account.gid)?;
        Ok(account)
    }
}

fn lookup_user(user: &str) -> io::Result<Option<Account>> {
    let name = CString::new(user)?;
    let numeric_uid: Option<libc::uid_t> = user.parse().ok();
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut found: *mut libc::passwd = ptr::null_mut();
    let mut buffer = vec![0_u8; 4 << 10];
    loop {
        let (buffer_ptr, length) = (buffer.as_mut_ptr().cast(), buffer.len());
        let status = match numeric_uid {
            // SAFETY: `entry`, `buffer` and `found` outlive the call, and `length` is the buffer's
            // size.
            Some(uid) => unsafe { libc::getpwuid_r(uid, entry.as_mut_ptr(), buffer_ptr, length, &raw mut found) },
            // SAFETY: As above, and `name` is NUL-terminated.
            None => unsafe { libc::getpwnam_r(name.as_ptr(), entry.as_mut_ptr(), buffer_ptr, length, &raw mut found) },
        };
        if status == libc::ERANGE && buffer.len() < ENTRY_BYTES_MAX {
            buffer.resize(buffer.len() * 4, 0);
            continue;
        }
        if found.is_null() {
            return no_entry(status);
        }
        // SAFETY: `found` is not null, so `entry` is initialized and its strings point into
        // `buffer`, which is still alive.
        let (entry, strings) = unsafe {
            let entry = entry.assume_init();
            let strings = [entry.pw_name, entry.pw_dir].map(|string| std::ffi::CStr::from_ptr(string).to_owned());
            (entry, strings)
        };
        let [name, home] = strings.map(|string| string.to_string_lossy().into_owned());
        let (uid, gid) = (entry.pw_uid, entry.pw_gid);
        return Ok(Some(Account { name, uid, gid, groups: Vec::new(), home: home.into() }));
    }
}

/// Returns the ID of a group, or `None` if the group does not exist.
pub fn lookup_group(group: &str) -> io::Result<Option<u32>> {
    let name = CString::new(group)?;
    let mut entry = MaybeUninit::<libc::group>::uninit();
    let mut found: *mut libc::group = ptr::null_mut();
    let mut buffer = vec![0_u8; 4 << 10];
    loop {
        let (buffer_ptr, length) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: `name`, `entry`, `buffer` and `found` outlive the call, and `length` is the
        // buffer's size.
        let status = unsafe { libc::getgrnam_r(name.as_ptr(), entry.as_mut_ptr(), buffer_ptr, length, &raw mut found) };
        if status == libc::ERANGE && buffer.len() < ENTRY_BYTES_MAX {
            buffer.resize(buffer.len() * 4, 0);
            continue;
        }
        if found.is_null() {
            return no_entry(status);
        }
        // SAFETY: `found` is not null, so `entry` is initialized.
        return Ok(Some(unsafe { entry.assume_init() }.gr_gid));
    }
}

/// According to getpwnam_r(3), several error codes mean that the entry does not exist.
fn no_entry<T>(status: i32) -> io::Result<Option<T>> {
    match status {
        0 | libc::ENOENT | libc::ESRCH | libc::EBADF | libc::EPERM => Ok(None),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

fn supplementary_groups(user: &str, gid: u32) -> io::Result<Vec<u32>> {
    let name = CString::new(user)?;
    let mut groups: Vec<libc::gid_t> = vec![0; 64];
    loop {
        let mut count = i32::try_from(groups.len()).unwrap_or(i32::MAX);
        // SAFETY: `groups` has room for `count` IDs, and `name` is NUL-terminated.
        let status = unsafe { libc::getgrouplist(name.as_ptr(), gid, groups.as_mut_ptr(), &raw mut count) };
        let count = usize::try_from(count).unwrap_or(0);
        if status >= 0 {
            groups.truncate(count);
            return Ok(groups);
        }
        if groups.len() >= GROUPS_MAX {
            return Err(io::Error::other(format!("user \"{user}\" is in more than {GROUPS_MAX} groups")));
        }
        groups.resize(count.max(groups.len() * 2).min(GROUPS_MAX), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_are_found_by_name_and_by_number() {
        let root = Account::find("root", None).unwrap();
        assert_eq!((root.uid, root.gid, root.home.to_str()), (0, 0, Some("/root")));
        assert!(root.groups.contains(&0));
        assert_eq!(Account::find("0", None).unwrap(), root);
        let daemon = Account::find("daemon", Some("nogroup")).unwrap();
        assert!(daemon.uid != 0 && daemon.gid == 65_534 && daemon.groups.contains(&65_534), "{daemon:?}");
        for (user, group, strings) in [
            ("nobody-at-all", None, "user \"nobody-at-all\" does not exist"),
            ("root", Some("none-at-all"), "group \"none-at-all\" does not exist"),
        ] {
            let error = Account::find(user, group).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            assert!(error.to_string().contains(strings), "{error}");
        }
    }
}
