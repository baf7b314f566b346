//! Imports a CIB, the XML configuration of Pacemaker.
//!
//! [`document`] records what has been read. [`resources`] and [`constraints`] parse the CIB,
//! [`kinds`] translates each resource, [`bundles`] finds the resources that run together, and
//! [`groups`] builds the configuration.

mod bundles;
mod connectivity;
mod constraints;
mod crmsh;
mod defaults;
mod dependencies;
mod document;
mod fencing;
mod groups;
mod interfaces;
mod kinds;
mod nodes;
mod operations;
mod placement;
mod properties;
mod resources;
mod rules;
#[cfg(test)]
mod tests;
mod utilization;
mod values;

use std::path::Path;

use crate::{
    ImportOptions, Imported,
    source::{self, ImportError},
};
use document::Cib;

/// The maximum number of VIPs in a cluster.
const PRIMITIVES_MAX: usize = 4096;

/// Translates a CIB, or the output of `crm configure show`; `-` is standard input.
pub fn import(path: &Path, options: &ImportOptions) -> Result<Imported, ImportError> {
    let (text, name) = (source::read(path)?, path.display().to_string());
    if crmsh::is_crmsh_text(&text) {
        let xml = crmsh::to_xml(&text, &name)?;
        return translate(&Cib::parse(&xml, &name)?.converted_from(crmsh::Statements::find(&text)), &name, options);
    }
    import_text(&text, &name, options)
}

/// Translates the text of a CIB; `name` is the file name for the report.
pub fn import_text(text: &str, name: &str, options: &ImportOptions) -> Result<Imported, ImportError> {
    translate(&Cib::parse(text, name)?, name, options)
}

fn translate(cib: &Cib<'_>, name: &str, options: &ImportOptions) -> Result<Imported, ImportError> {
    let configuration = cib.configuration();
    let primitives = configuration.peek_tree().filter(|element| element.tag() == "primitive").count();
    if primitives > PRIMITIVES_MAX {
        return Err(ImportError::Other(format!(
            "{name} has {primitives} primitives, and at most {PRIMITIVES_MAX} can be imported; split the cluster"
        )));
    }
    let properties = properties::read(configuration);
    let members = nodes::read(configuration, options);
    let units = resources::read(configuration, &properties);
    let constraints = constraints::read(configuration, &units, &members, properties.opt_in);
    let cluster = groups::Cluster { configuration, properties, members, units, constraints };
    Ok(groups::translate(cib, &cluster, options))
}
