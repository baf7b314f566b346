//! Virtual routing and forwarding (VRF). An address in a VRF is local only for the sockets and packets of
//! that VRF.

use std::{collections::BTreeSet, io, net::IpAddr, path::Path};

use socket2::Socket;

use crate::{
    RequestSocket, address,
    link::{self, Kind, Link},
};

/// This exists once the kernel has loaded its driver, so other machines need no netlink request.
const DRIVER: &str = "/proc/sys/net/vrf";

/// Returns the VRF to which an interface belongs.
pub fn of_interface(name: &str) -> Option<Link> {
    controller(|socket| link::by_name(socket, name).ok())
}

/// Puts a socket into the VRF that has this local address, if there is one.
pub fn enter(socket: &Socket, local: IpAddr) -> io::Result<()> {
    let holder = |requests: &mut RequestSocket| {
        let found = address::find(requests, 0, &BTreeSet::from([local])).ok()?.into_iter().next()?;
        link::by_index(requests, found.index).ok()
    };
    controller(holder).map_or(Ok(()), |vrf| socket.bind_device(Some(vrf.name.as_bytes())))
}

fn controller(interface: impl FnOnce(&mut RequestSocket) -> Option<Link>) -> Option<Link> {
    if !Path::new(DRIVER).exists() {
        return None;
    }
    let mut socket = RequestSocket::open().ok()?;
    let index = interface(&mut socket)?.controller?;
    link::by_index(&mut socket, index).ok().filter(|controller| controller.kind == Kind::Vrf)
}
