//! Reads the name and memory size from libvirt's domain XML, and compares the memory with the
//! group's `needs`.

use std::{fs, path::Path, time::Duration};

use roxmltree::{Document, Node};

use super::config;
use super::virsh;
use baton_config::{Config, bytes};

/// The timeout of `virsh dumpxml`.
const DUMP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the domain name in a definition file.
///
/// # Errors
/// The file cannot be read, or is not a valid definition.
pub fn name(file: &Path) -> Result<String, String> {
    let text = fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()))?;
    let found = read(&text, |domain| child(domain, "name").map(|name| name.trim().to_owned()));
    found.map_err(|reason| format!("{}: {reason}", file.display()))
}

/// Compares the memory of the guests that this machine may run with the `needs` of their groups,
/// and returns warnings. Blocks while `virsh` runs.
pub fn validate_local(config: &Config) -> Vec<String> {
    // `needs` has no effect on a node without a capacity.
    if config.me().is_none_or(|me| me.capacity.is_none()) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        let mut memory = 0;
        for resource in &group.resources {
            let Some(spec) = resource.kind.get::<config::Libvirt>() else { continue };
            match definition(spec).and_then(|text| read(&text, self::memory)) {
                Ok(bytes) => memory += bytes,
                Err(reason) => {
                    warnings.push(format!(
                        "{}/{}: could not compare the guest's memory with `needs` ({reason})",
                        group.id, resource.name
                    ));
                }
            }
        }
        if memory > group.constraints.needs.memory {
            let memory = bytes::show(memory);
            warnings.push(format!(
                "{}: the guests have {memory} of memory, but `needs` specifies less, so nodes may be overcommitted; \
                 set `needs = {{ memory = \"{memory}\" }}`",
                group.id
            ));
        }
    }
    warnings
}

fn definition(spec: &config::Libvirt) -> Result<String, String> {
    match &spec.definition {
        Some(file) => fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display())),
        None => virsh::call(&spec.guest.uri, &["dumpxml", "--inactive", "--domain", &spec.guest.domain], DUMP_TIMEOUT)
            .map_err(|e| e.to_string()),
    }
}

/// Parses a definition, and extracts a value from its `<domain>` element.
fn read<T>(text: &str, extract: impl FnOnce(Node<'_, '_>) -> Option<T>) -> Result<T, String> {
    let document = Document::parse(text).map_err(|e| e.to_string())?;
    let domain = document.root_element();
    let found = domain.has_tag_name("domain").then(|| extract(domain)).flatten();
    found.ok_or_else(|| "not a valid domain definition (see `virsh dumpxml`)".to_owned())
}

fn child<'a>(domain: Node<'a, '_>, name: &str) -> Option<&'a str> {
    domain.children().find(|node| node.has_tag_name(name))?.text()
}

/// Returns the value of the `<memory>` element, in bytes.
fn memory(domain: Node<'_, '_>) -> Option<u64> {
    let memory = domain.children().find(|node| node.has_tag_name("memory"))?;
    let unit = match memory.attribute("unit").unwrap_or("KiB") {
        "b" | "bytes" => 1,
        "KB" => 1_000,
        "k" | "KiB" => 1 << 10,
        "MB" => 1_000_000,
        "M" | "MiB" => 1 << 20,
        "GB" => 1_000_000_000,
        "G" | "GiB" => 1 << 30,
        "TB" => 1_000_000_000_000,
        "T" | "TiB" => 1 << 40,
        _ => return None,
    };
    memory.text()?.trim().parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("libvirt", |bytes| {
    let text = baton_parsers::text(bytes);
    drop(read(&text, |domain| child(domain, "name").map(str::len)));
    drop(read(&text, memory));
});

#[cfg(test)]
mod tests {
    use super::*;
    use baton_config::ClusterKey;

    #[test]
    fn name_and_memory_are_read_from_a_definition() {
        let text = "<domain type='kvm'><name>web1</name><memory unit='GiB'>2</memory><currentMemory>1</currentMemory></domain>";
        assert_eq!(read(text, |domain| child(domain, "name").map(str::to_owned)).unwrap(), "web1");
        assert_eq!(read(text, memory), Ok(2 << 30));
        assert_eq!(read(&text.replace(" unit='GiB'", ""), memory), Ok(2 << 10));
        assert!(
            read("<network><name>n</name></network>", memory).unwrap_err().starts_with("not a valid domain definition")
        );
        assert!(read("web1", memory).is_err());
    }

    #[test]
    fn guest_memory_above_group_needs_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name).display().to_string();
        ClusterKey::generate(&dir.path().join("cluster.key")).unwrap();
        let shipped = include_str!("../../../../../config/kvm-hosts.toml")
            .replace("/etc/baton/cluster.key", &path_of("cluster.key"))
            .replace("/etc/baton/guests", &path_of(""));
        let definition = include_str!("../../../../../config/kvm-hosts.xml");
        for name in ["web1", "web2", "mail1", "git1", "db1", "db2"] {
            fs::write(path_of(&format!("{name}.xml")), definition).unwrap();
        }
        let warnings = |text: &str| {
            fs::write(path_of("baton.toml"), text).unwrap();
            validate_local(
                &baton_config::load(Path::new(&path_of("baton.toml")), None, crate::parsers()).unwrap().config,
            )
        };
        assert_eq!(warnings(&shipped), Vec::<String>::new());
        let reported = warnings(&shipped.replace("memory = \"4GiB\"", "memory = \"2GiB\""));
        assert!(
            reported.len() == 4 && reported.iter().all(|warning| warning.contains("memory = \"4GiB\"")),
            "{reported:?}"
        );
        fs::remove_file(path_of("db1.xml")).unwrap();
        let reported = warnings(&shipped);
        assert!(
            reported.len() == 1 && reported[0].starts_with("db1/guest: could not compare the guest's memory"),
            "{reported:?}"
        );
    }
}
