//! `kind = "check"`: a health check. The type of its settings is in baton-config, because
//! `[[group.track]]` shares it.

pub use baton_config::{Check, CheckScope as Scope, Http, Probe, Tls};

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};

impl Kind for Check {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Check::new(info, self.clone(), context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        match &self.probe {
            Probe::Command(argv) => Requirement::command(argv, self.user.as_ref()),
            Probe::Link(name) => vec![Requirement::Interface(name.clone())],
            Probe::Http(Http { tls: Some(Tls::CaFile(file)), .. }) => vec![Requirement::Certificates(file.clone())],
            // If the target of these is missing, that is the result of the check.
            Probe::Http(_)
            | Probe::Ping(_)
            | Probe::Tcp(_)
            | Probe::Process(_)
            | Probe::File(_)
            | Probe::Writable(_)
            | Probe::Bgp { .. } => Vec::new(),
        }
    }
}
