//! Builds a group's VIP resource from the configuration.

use std::{net::IpAddr, sync::Arc, time::Duration};

use tracing::warn;

use super::{RoutingSpec, Vip, announcer, check_local_addresses};
use crate::{BuildContext, BuildError, HealthEvent, Resource, ResourceEvent, SectionKind};
use baton_config::{self as config, ADDRESSES, AddressScope, Config, Group, RouteKind};
use baton_netlink::{
    NetlinkError,
    address::{self, Scope},
    route::{self, Route},
    rule::Rule,
};
use baton_types::ids::VoterId;

/// One VIP on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipSpec {
    pub ip: IpAddr,
    /// The prefix length of the VIP's subnet.
    pub prefix: u8,
    pub interface: Arc<str>,
    /// The IPv4 address label.
    pub label: Option<String>,
    pub scope: Scope,
    /// Whether the kernel may select the address as a source.
    pub preferred: bool,
    /// For how long the kernel keeps the address without a renewal.
    pub lifetime: Option<Duration>,
}

impl VipSpec {
    /// Returns a host address on an interface, with the recommended settings.
    pub fn host(ip: IpAddr, interface: &str) -> Self {
        Self {
            ip,
            prefix: address::host_prefix(ip),
            interface: Arc::from(interface),
            label: None,
            scope: Scope::Universe,
            preferred: false,
            lifetime: None,
        }
    }
}

/// The kind of the `[[group.vip]]` sections, which together form one resource.
pub struct VipKind;

impl SectionKind for VipKind {
    fn build(&self, context: &BuildContext<'_>) -> Result<Vec<Box<dyn Resource>>, BuildError> {
        match prepare(context) {
            Ok(vips) => Ok(vec![Box::new(vips)]),
            Err(source) => Err(BuildError::Addresses { group: context.group.id.clone(), source }),
        }
    }

    fn advise(&self, config: &Config) -> Vec<String> {
        check_local_addresses(config)
    }
}

/// Prepares a group's VIPs, routes and rules on this node.
///
/// Withheld VIPs are left out, because local programs would treat them as the node's own addresses.
fn prepare(context: &BuildContext<'_>) -> Result<Vip, NetlinkError> {
    let BuildContext { config, group, notifier, gated, withheld, .. } = *context;
    let node = config.this.id;
    let name = format!("{}/{ADDRESSES}", group.id);
    let lifetime = config.vip_lifetime();
    let spec = |vip: &config::Vip| {
        let scope = match vip.scope {
            AddressScope::Global => Scope::Universe,
            AddressScope::Link => Scope::Link,
            AddressScope::Host => Scope::Host,
        };
        let host = VipSpec::host(vip.address, vip.interface.get(&node)?);
        Some(VipSpec { prefix: vip.prefix, label: vip.label.clone(), scope, lifetime, ..host })
    };
    let mut specs: Vec<VipSpec> =
        group.vips.iter().filter(|vip| !withheld.contains(&vip.address)).filter_map(spec).collect();
    let announcers = announcer::configured(&name, (config, group), &specs, notifier)?;
    let mut local_routes = Vec::new();
    if config.has_local_routes(group) {
        local_routes.extend(specs.drain(..).map(|spec| spec.ip));
    }
    let mut vip = Vip::with_announcers(&name, specs, announcers)?.with_routing(routing(group, node))?;
    let notifier = notifier.clone();
    let kind = HealthEvent::Changed;
    let event = ResourceEvent { group: group.id.clone(), resource: name, kind };
    vip.announcers.set_listener(move || notifier.report(event.clone()));
    vip.local_routes = local_routes;
    if let Some(gated) = gated {
        vip.restrict_to_gated(gated)?;
    }
    for interface in vip.missing_interfaces() {
        warn!(group = %group.id, %interface, "interface does not exist yet; its VIPs will be added when it appears");
    }
    Ok(vip)
}

fn routing(group: &Group, node: VoterId) -> RoutingSpec {
    let route = |route: &config::Route| {
        let resolved = Route {
            gateway: route.gateway(node),
            source: route.source,
            metric: route.metric,
            table: route.table,
            kind: match route.kind {
                RouteKind::Unicast => route::Kind::Unicast,
                RouteKind::Blackhole => route::Kind::Blackhole,
                RouteKind::Unreachable => route::Kind::Unreachable,
                RouteKind::Prohibit => route::Kind::Prohibit,
            },
            onlink: route.onlink,
            ..Route::to(route.to, route.prefix)
        };
        let interface = if route.any_interface { None } else { route.interface.get(&node) };
        (resolved, interface.map(|name| Arc::from(name.as_str())))
    };
    let rule = |rule: &config::Rule| Rule {
        ipv6: rule.from.or(rule.to).is_some_and(|(ip, _)| ip.is_ipv6()),
        priority: rule.priority,
        table: rule.table,
        from: rule.from,
        to: rule.to,
        interface: rule.iif.clone(),
        mark: rule.mark,
    };
    RoutingSpec { routes: group.routes.iter().map(route).collect(), rules: group.rules.iter().map(rule).collect() }
}
