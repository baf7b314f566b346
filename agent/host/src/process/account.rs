//! User and group lookup through the name service (getpwnam_r(3), getgrnam_r(3), getgrouplist(3)),
//! which also covers LDAP.

use std::{ffi::CString, io, path::PathBuf};

use nix::{
    errno::Errno,
    unistd::{Gid, Group, Uid, User, getgrouplist},
};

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
        let entry = match user.parse() {
            Ok(uid) => User::from_uid(Uid::from_raw(uid)),
            Err(_) => User::from_name(user),
        };
        let entry = found(entry)?.ok_or_else(|| missing("user", user))?;
        let gid = group.map_or(Ok(entry.gid.as_raw()), group_id)?;
        let groups = getgrouplist(&CString::new(entry.name.as_str())?, Gid::from_raw(gid))
            .map_err(|errno| io::Error::other(format!("cannot list the groups of user \"{user}\": {errno}")))?;
        let groups = groups.into_iter().map(Gid::as_raw).collect();
        Ok(Self { name: entry.name, uid: entry.uid.as_raw(), gid, groups, home: entry.dir })
    }
}

/// Returns the ID of a group, or `None` if the group does not exist.
pub fn lookup_group(group: &str) -> io::Result<Option<u32>> {
    Ok(found(Group::from_name(group))?.map(|entry| entry.gid.as_raw()))
}

/// Returns the name of a user, or the ID as text if it has none.
pub fn user_name(uid: u32) -> String {
    User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

/// Returns the name of a group, or the ID as text if it has none.
pub fn group_name(gid: u32) -> String {
    Group::from_gid(Gid::from_raw(gid)).ok().flatten().map_or_else(|| gid.to_string(), |group| group.name)
}

/// Reverses [`user_name`].
pub fn user_id(user: &str) -> io::Result<u32> {
    user.parse().or_else(|_| Ok(found(User::from_name(user))?.ok_or_else(|| missing("user", user))?.uid.as_raw()))
}

/// Reverses [`group_name`].
pub fn group_id(group: &str) -> io::Result<u32> {
    group.parse().or_else(|_| lookup_group(group)?.ok_or_else(|| missing("group", group)))
}

fn missing(what: &str, name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{what} \"{name}\" does not exist"))
}

/// According to getpwnam_r(3), several error codes mean that the entry does not exist.
fn found<T>(lookup: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match lookup {
        Err(Errno::ENOENT | Errno::ESRCH | Errno::EBADF | Errno::EPERM) => Ok(None),
        lookup => Ok(lookup?),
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
            ("root\0", None, "does not exist"),
            ("4000000000", None, "user \"4000000000\" does not exist"),
            ("root", Some("none-at-all"), "group \"none-at-all\" does not exist"),
        ] {
            let error = Account::find(user, group).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            assert!(error.to_string().contains(strings), "{error}");
        }
    }
}
