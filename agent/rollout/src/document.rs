//! Edits the text of a configuration, and keeps its comments and layout.

use std::net::IpAddr;

use anyhow::{Context as _, Result, anyhow};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, TableLike, value};

use baton_types::ids::{Role, VoterId};

/// The keys whose tables have an entry per node.
const BY_NODE: [&str; 6] = ["prefer", "device", "interface", "config", "target", "via"];

fn parse(text: &str) -> Result<DocumentMut> {
    // The parser's own message quotes the line, which may contain a secret.
    text.parse().map_err(|_| anyhow!("the configuration is not valid TOML; run `baton check`"))
}

/// Splits a configuration into its shared part and its `[this]` section, which may be empty.
pub fn split(text: &str) -> Result<(String, String)> {
    let mut shared = parse(text)?;
    let mut local = DocumentMut::new();
    if let Some(this) = shared.remove("this") {
        // An inline table or dotted keys would become part of the last section when they are joined.
        let mut this = this.into_table().map_err(|_| anyhow!("`this` is not a table; run `baton check`"))?;
        this.set_dotted(false);
        local.insert("this", Item::Table(this));
    }
    let trim = |document: DocumentMut| format!("{}\n", document.to_string().trim());
    let local = if local.is_empty() { String::new() } else { trim(local) };
    Ok((trim(shared), local))
}

/// Reverses [`split`].
pub fn join(shared: &str, local: &str) -> String {
    if local.is_empty() { shared.to_owned() } else { format!("{shared}\n{local}") }
}

/// Removes a key from `[this]`.
pub fn without_local_key(text: &str, key: &str) -> Result<String> {
    let mut document = parse(text)?;
    let removed = document.get_mut("this").and_then(Item::as_table_like_mut).and_then(|this| this.remove(key));
    Ok(if removed.is_some() { document.to_string() } else { text.to_owned() })
}

#[derive(Debug)]
pub struct NewMember {
    pub id: VoterId,
    pub name: String,
    pub role: Role,
    pub backplane: Vec<IpAddr>,
    pub interfaces: Vec<String>,
}

fn tables<'d>(document: &'d mut DocumentMut, name: &str) -> Result<&'d mut ArrayOfTables> {
    let tables = document.get_mut(name).and_then(Item::as_array_of_tables_mut);
    tables.with_context(|| format!("the configuration has no [[{name}]] sections; edit the file manually"))
}

/// Returns the `[[voter]]` and the `[[member]]` sections.
fn member_lists(document: &mut DocumentMut) -> Result<Vec<&mut ArrayOfTables>> {
    let items = document.iter_mut().filter(|(key, _)| ["voter", "member"].contains(&key.get()));
    let lists = items.map(|(_, item)| item.as_array_of_tables_mut()).collect::<Option<_>>();
    lists.context("the members are not written as [[member]] sections; edit the file manually")
}

/// Adds a `[[voter]]` section, which ends two-node mode.
pub fn add_member(text: &str, member: &NewMember) -> Result<String> {
    let (mut document, mut section) = (parse(text)?, Table::new());
    section["id"] = value(i64::from(member.id.0));
    section["name"] = value(&member.name);
    section["role"] = value(if member.role == Role::Node { "node" } else { "arbiter" });
    section["backplane"] = value(member.backplane.iter().map(IpAddr::to_string).collect::<Array>());
    if member.role == Role::Node {
        section["interfaces"] = value(member.interfaces.iter().collect::<Array>());
    } else if let Some(interface) = member.interfaces.first() {
        section["probe_interface"] = value(interface);
    }
    let header = if document.contains_key("member") { "member" } else { "voter" };
    tables(&mut document, header)?.push(section);
    document.get_mut("cluster").and_then(Item::as_table_like_mut).map(|cluster| cluster.remove("two_nodes"));
    Ok(document.to_string())
}

/// Replaces the backplane addresses of a member.
pub fn renumber_member(text: &str, name: &str, addresses: &[IpAddr]) -> Result<String> {
    let mut document = parse(text)?;
    let mut members = member_lists(&mut document)?.into_iter().flat_map(ArrayOfTables::iter_mut);
    let member = members.find(|it| it.get("name").and_then(Item::as_str) == Some(name));
    drop(members);
    let links = member.and_then(|member| member.get_mut("backplane")?.as_array_mut());
    let links = links
        .with_context(|| format!("the configuration has no `backplane` list for {name}; edit the file manually"))?;
    for (position, address) in addresses.iter().enumerate().take(links.len()) {
        links.replace(position, address.to_string());
    }
    Ok(document.to_string())
}

/// Removes a `[[voter]]` section and the references to it. Two remaining members become a pair.
pub fn remove_member(text: &str, name: &str) -> Result<String> {
    let mut document = parse(text)?;
    let mut remaining = 0;
    for members in member_lists(&mut document)? {
        members.retain(|member| member.get("name").and_then(Item::as_str) != Some(name));
        remaining += members.len();
    }
    if remaining == 2 {
        document["cluster"]["two_nodes"] = value(true);
    }
    remove_references(document.as_table_mut(), name);
    if let Ok(devices) = tables(&mut document, "fence_device") {
        let is_empty = |nodes: &Item| {
            nodes.as_array().is_some_and(Array::is_empty) || nodes.as_table_like().is_some_and(TableLike::is_empty)
        };
        devices.retain(|device| !device.get("nodes").is_some_and(is_empty));
    }
    Ok(document.to_string())
}

fn remove_references(table: &mut dyn TableLike, name: &str) {
    for (key, item) in table.iter_mut() {
        if let Some(nodes) = item.as_array_mut()
            && key == "nodes"
        {
            nodes.retain(|node| node.as_str() != Some(name));
        } else if let Some(children) = item.as_array_of_tables_mut() {
            children.iter_mut().for_each(|child| remove_references(child, name));
        } else if let Some(child) = item.as_table_like_mut()
            && (key == "nodes" || BY_NODE.contains(&key.get()))
        {
            child.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: &str = "# Top.\n[cluster]\nname = \"c\" # kept\ntwo_nodes = true\n\n[[voter]]\nname = \"a\"\n\n\
                          [[voter]]\nname = \"b\"\n\n[[group]]\nname = \"web\"\n";
    const LOCAL: &str = "# Mine.\n[this]\nname = \"a\"\n\n[[this.alert]]\nurl = \"x\"\n";

    #[test]
    fn local_settings_without_a_header_get_one() {
        for local in ["this = { name = \"a\" }", "this.name = \"a\""] {
            let (shared, local) = split(&format!("{local}\n{SHARED}")).unwrap();
            assert_eq!((&*shared, &*local), (SHARED, "[this]\nname = \"a\"\n"));
        }
    }

    #[test]
    fn the_shared_part_is_the_same_wherever_the_local_section_is() {
        for text in [join(SHARED, LOCAL), SHARED.replacen("[[voter]]", &format!("{LOCAL}\n[[voter]]"), 1)] {
            assert_eq!(split(&text).unwrap(), (SHARED.to_owned(), LOCAL.to_owned()));
        }
        assert_eq!(split(&SHARED.replace('\n', "\r\n")).unwrap(), (SHARED.to_owned(), String::new()));
    }

    #[test]
    fn removing_a_member_undoes_its_addition_and_its_references() {
        let (name, backplane, interfaces) = ("n".to_owned(), vec![[10, 0, 0, 3].into()], vec!["eth0".to_owned()]);
        let three = add_member(SHARED, &NewMember { id: VoterId(3), name, role: Role::Node, backplane, interfaces });
        let three = three.unwrap();
        assert!(!three.contains("two_nodes") && three.contains("interfaces = [\"eth0\"]\n\n[[group]]"), "{three}");
        assert_eq!(remove_member(&three, "n").unwrap(), SHARED);

        let references = "nodes = [\"a\", \"n\"]\nprefer = { a = 1, n = 2 }\n[[group.resource]]\n\
                          environment = { n = \"kept\" }\n[[fence_device]]\nnodes = [\"n\"]\n";
        let two = remove_member(&(three + references), "n").unwrap();
        assert!(two.contains("nodes = [\"a\"]") && !two.contains("n = 2") && !two.contains("fence_device"), "{two}");
        assert!(two.contains("n = \"kept\""), "{two}");
    }

    #[test]
    fn members_are_edited_under_either_header() {
        let text = SHARED.replacen("[[voter]]", "[[member]]\nbackplane = ['10.0.0.1']", 1);
        assert!(renumber_member(&text, "a", &[[10, 0, 0, 9].into()]).unwrap().contains("10.0.0.9"));
        assert!(!remove_member(&text, "a").unwrap().contains("[[member]]"));
        assert!(!remove_member(&text, "b").unwrap().contains("[[voter]]"));
    }
}
