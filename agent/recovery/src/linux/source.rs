//! Combines the events of sockops and conntrack, and lists connections for a scan.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    os::fd::{AsFd, BorrowedFd},
};

use baton_host::clock;
use baton_netlink::{
    NetlinkError,
    sock_diag::TcpSockets,
    translations::{self, Phase, Translation, TranslationEvents},
};
use baton_types::ids::{MILLISECOND, Nanos};
use tracing::{debug, warn};

use super::sockops::SocketEvents;
use crate::{
    connection::{Change, Connection, Endpoint},
    tracker::Source,
};

/// How often an owner checks whether the machine has begun to translate addresses.
const CONNTRACK_CHECK_INTERVAL: Nanos = 2_000 * MILLISECOND;

/// Returns why this machine would track connections by polling, if it would.
pub fn find_polling_reason() -> Option<String> {
    let no_address = BTreeSet::from([IpAddr::from([0; 4])]);
    SocketEvents::attach(&no_address).err().map(|error| format!("{error:#}"))
}

#[derive(Default)]
pub struct KernelSource {
    vips: BTreeSet<IpAddr>,
    /// `None` if there are no VIPs.
    sockets: Option<Result<SocketEvents, String>>,
    /// `None` while this node tracks no VIP, or the machine has no NAT.
    translations: Option<Result<TranslationEvents, String>>,
    /// Whether a VIP has had a translated connection since the subscription began.
    has_translations: bool,
    /// Whether a scan has found one, which needs no NAT rule if tc or Open vSwitch translates.
    has_listed_translation: bool,
    check_at: Nanos,
    needs_scan: bool,
    has_warned: bool,
}

impl KernelSource {
    /// Reports the connections of these VIPs from now on. Changes may be lost if the set differs.
    pub fn set_vips(&mut self, vips: BTreeSet<IpAddr>) {
        if vips == self.vips {
            return;
        }
        let sockets = (!vips.is_empty()).then(|| SocketEvents::attach(&vips).map_err(|error| format!("{error:#}")));
        if let Some(Err(reason)) = &sockets {
            warn!(%reason, "tracking connections by polling; the newest ones may hang after a failover");
        }
        *self = Self { vips, sockets, ..Self::default() };
    }

    /// Subscribes to conntrack while `is_tracking` on a machine with NAT, and returns when to call this again. The kernel
    /// creates events for all connections of the machine while anyone listens.
    pub fn reconcile(&mut self, now: Nanos, is_tracking: bool) -> Option<Nanos> {
        if !is_tracking {
            (self.translations, self.has_translations, self.check_at) = (None, false, 0);
        } else if self.translations.is_none() {
            if now < self.check_at {
                return Some(self.check_at);
            }
            if !(translations::is_available() && (self.has_listed_translation || translations::has_nat_rules())) {
                self.check_at = now + CONNTRACK_CHECK_INTERVAL;
                return Some(self.check_at);
            }
            self.translations = Some(TranslationEvents::open().map_err(|error| error.to_string()));
            self.needs_scan = true;
        }
        self.needs_scan.then_some(now)
    }

    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sockets.iter().flatten().map(AsFd::as_fd).chain(self.translations.iter().flatten().map(AsFd::as_fd))
    }

    /// Most machines translate no VIP, so changes of state are subscribed to only once one is seen.
    fn note_translation(&mut self) {
        if let Some(Ok(events)) = &mut self.translations
            && !std::mem::replace(&mut self.has_translations, true)
        {
            if let Err(error) = events.include_changes() {
                self.translations = Some(Err(error.to_string()));
            }
            self.needs_scan = true;
        }
    }

    fn list(&mut self, visit: &mut dyn FnMut(Connection, Endpoint)) -> Result<(), NetlinkError> {
        TcpSockets::open()?
            .for_each_established(|local, remote| visit(Connection::new(local, remote), Endpoint::Socket))?;
        let mut found = false;
        translations::for_each(|Translation { client, server, phase }| {
            found |= self.vips.contains(&server.ip());
            if phase == Phase::Open {
                visit(Connection::new(server, client), Endpoint::Translated);
            }
        })?;
        self.has_listed_translation = found;
        if found {
            self.note_translation();
        }
        Ok(())
    }
}

impl Source for KernelSource {
    fn read(&mut self, changes: &mut Vec<(Connection, Change)>) -> bool {
        let mut is_complete = self.sockets.iter_mut().flatten().all(|sockets| sockets.read(changes));
        if let Some(Ok(events)) = &mut self.translations {
            let mut found = false;
            is_complete &= events.read(|Translation { client, server, phase }| {
                if self.vips.contains(&server.ip()) {
                    found = true;
                    let change = match phase {
                        Phase::Unconfirmed => return,
                        Phase::Open => Change::Opened(Endpoint::Translated),
                        Phase::Closed => Change::Closed,
                    };
                    changes.push((Connection::new(server, client), change));
                }
            });
            if found {
                self.note_translation();
            }
        }
        !std::mem::take(&mut self.needs_scan) && is_complete
    }

    fn scan(&mut self, visit: &mut dyn FnMut(Connection, Endpoint)) -> (Nanos, bool) {
        let began = clock::now();
        let result = self.list(visit);
        match &result {
            Err(error) if !std::mem::replace(&mut self.has_warned, true) => {
                warn!(%error, "cannot list connections; some may hang after a failover");
            }
            Err(error) => debug!(%error, "cannot list connections"),
            Ok(()) => self.has_warned = false,
        }
        (clock::now() - began, result.is_ok())
    }

    fn polling_reason(&self) -> Option<&str> {
        let translations = self.translations.as_ref().and_then(|events| events.as_ref().err());
        self.sockets.as_ref().and_then(|events| events.as_ref().err()).or(translations).map(String::as_str)
    }
}
