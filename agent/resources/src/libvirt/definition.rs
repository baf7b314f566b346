//! A guest's definition, libvirt's domain XML: its name, and whether its group says how much memory it takes.

use std::{fs, path::Path, time::Duration};

use roxmltree::{Document, Node};

use super::virsh;
use baton_config::{Config, Kind, bytes, kinds};

/// How long libvirt may take to tell a definition.
const LIMIT: Duration = Duration::from_secs(10);

/// The name in a file.
///
/// # Errors
/// Why there is none, in words.
pub fn name(file: &Path) -> Result<String, String> {
    let text = fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()))?;
    let found = read(&text, |domain| child(domain, "name").map(|name| name.trim().to_owned()));
    found.map_err(|why| format!("{}: {why}", file.display()))
}

/// Compares the guests that this machine may run with what their groups need. Says what is doubtful. Calls `virsh`, and blocks until it
/// answers.
pub fn check_here(config: &Config) -> Vec<String> {
    // Without capacities nobody counts.
    if config.me().is_none_or(|me| me.capacity.is_none()) {
        return Vec::new();
    }
    let mut doubts = Vec::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        let mut memory = 0;
        for resource in &group.resources {
            let Kind::Libvirt(spec) = &resource.kind else { continue };
            match definition(spec).and_then(|text| read(&text, self::memory)) {
                Ok(bytes) => memory += bytes,
                Err(why) => {
                    doubts.push(format!(
                        "{}/{}: could not compare the guest's memory with `needs` ({why})",
                        group.id, resource.name
                    ));
                }
            }
        }
        if memory > group.constraints.needs.memory {
            let memory = bytes::show(memory);
            doubts.push(format!(
                "{}: the guests have {memory} of memory, but `needs` specifies less, so nodes may be overcommitted; \
                 set `needs = {{ memory = \"{memory}\" }}`",
                group.id
            ));
        }
    }
    doubts
}

fn definition(spec: &kinds::Libvirt) -> Result<String, String> {
    match &spec.definition {
        Some(file) => fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display())),
        None => virsh::call(&spec.guest.uri, &["dumpxml", "--inactive", "--domain", &spec.guest.domain], LIMIT)
            .map_err(|e| e.to_string()),
    }
}

/// Reads something of a definition.
fn read<T>(text: &str, what: impl FnOnce(Node<'_, '_>) -> Option<T>) -> Result<T, String> {
    let document = Document::parse(text).map_err(|e| e.to_string())?;
    let domain = document.root_element();
    let found = domain.has_tag_name("domain").then(|| what(domain)).flatten();
    found.ok_or_else(|| "not a valid domain definition (see `virsh dumpxml`)".to_owned())
}

fn child<'a>(domain: Node<'a, '_>, name: &str) -> Option<&'a str> {
    domain.children().find(|node| node.has_tag_name(name))?.text()
}

/// `<memory unit='KiB'>`, in bytes.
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
    use baton_config::{self as config, ClusterKey};

    #[test]
    fn a_definition_tells_name_and_memory() {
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
    fn guests_with_more_memory_than_their_group_needs_are_told() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name: &str| dir.path().join(name).display().to_string();
        ClusterKey::generate(&dir.path().join("cluster.key")).unwrap();
        let shipped = include_str!("../../../../config/kvm-hosts.toml")
            .replace("/etc/baton/cluster.key", &place("cluster.key"))
            .replace("/etc/baton/guests", &place(""));
        let definition = include_str!("../../../../config/kvm-hosts.xml");
        for name in ["web1", "web2", "mail1", "git1", "db1", "db2"] {
            fs::write(place(&format!("{name}.xml")), definition).unwrap();
        }
        let doubts = |text: &str| {
            fs::write(place("baton.toml"), text).unwrap();
            check_here(&config::load(Path::new(&place("baton.toml")), None).unwrap().config)
        };
        assert_eq!(doubts(&shipped), Vec::<String>::new());
        let said = doubts(&shipped.replace("memory = \"4GiB\"", "memory = \"2GiB\""));
        assert!(said.len() == 4 && said.iter().all(|doubt| doubt.contains("memory = \"4GiB\"")), "{said:?}");
        fs::remove_file(place("db1.xml")).unwrap();
        let said = doubts(&shipped);
        assert!(said.len() == 1 && said[0].starts_with("db1/guest: could not compare the guest's memory"), "{said:?}");
    }
}
