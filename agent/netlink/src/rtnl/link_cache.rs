//! The list of interfaces for periodic checks. Reading hundreds of them takes milliseconds, so that is
//! done only after the kernel has reported a change. It may report a lost carrier up to a second late.

use std::sync::{Arc, Mutex, OnceLock};

use libc::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};

use crate::{
    NetlinkError, RequestSocket,
    error::setup_error,
    link::{self, Link},
};

static CACHE: OnceLock<Mutex<LinkCache>> = OnceLock::new();

/// Enables the cache, in a process whose callers of [`list`] all stay in this network namespace.
pub fn enable() -> Result<(), NetlinkError> {
    let cache = LinkCache::open()?;
    CACHE.get_or_init(|| Mutex::new(cache));
    Ok(())
}

/// Returns all interfaces, without waiting for another thread.
pub fn list(socket: &mut RequestSocket) -> Result<Arc<[Link]>, NetlinkError> {
    match CACHE.get().map(Mutex::try_lock) {
        Some(Ok(mut cache)) => cache.list(socket),
        _ => Ok(link::list(socket)?.into()),
    }
}

#[derive(Debug)]
pub struct LinkCache {
    changes: Socket,
    links: Option<Arc<[Link]>>,
}

impl LinkCache {
    pub fn open() -> Result<Self, NetlinkError> {
        let changes = Socket::new(NETLINK_ROUTE).map_err(setup_error("the netlink socket"))?;
        changes.bind(&SocketAddr::new(0, libc::RTMGRP_LINK as u32)).map_err(setup_error("the netlink subscription"))?;
        Ok(Self { changes, links: None })
    }

    pub fn list(&mut self, socket: &mut RequestSocket) -> Result<Arc<[Link]>, NetlinkError> {
        while let Ok(_) | Err(Errno::NOBUFS) = recv(&self.changes, &mut [0_u8; 1], RecvFlags::DONTWAIT) {
            self.links = None;
        }
        match &self.links {
            Some(links) => Ok(Arc::clone(links)),
            None => Ok(Arc::clone(self.links.insert(link::list(socket)?.into()))),
        }
    }
}
