//! Every TOML block of the manual is accepted by the configuration parser, once the rest of a
//! cluster is added to it.

use baton_config::ClusterKey;
use toml::{Table, Value};

use super::manual::pages;

fn blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```toml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0)
}

fn table(text: &str) -> Table {
    text.parse().unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Adds the keys of `defaults` that a section does not have.
fn fill(file: &mut Table, section: &str, defaults: &str) {
    let section = file.entry(section).or_insert(Table::new().into()).as_table_mut().unwrap();
    for (key, value) in table(defaults) {
        section.entry(key).or_insert(value);
    }
}

/// Builds a complete configuration file around a block.
fn complete(block: &str) -> String {
    let fence = if block.contains("[[group.resource]]") { "fence = ['manual']" } else { "" };
    let group = format!("[[group]]\nname = 'web'\n{fence}\n[[group.vip]]\naddress = '192.0.2.10/24'\n");
    let mut file = table(&if block.contains("[[group]]") { block.to_owned() } else { group + block });
    let nodes = if block.contains("db1") { ["db1", "db2"] } else { ["lb1", "lb2"] };
    let interfaces = if block.contains("\"wan\"") { "['wan', 'lan']" } else { "['eth0']" };
    let node = |name| (name, format!("role = 'node'\ninterfaces = {interfaces}"));
    let arbiter = (!block.contains("two_nodes")).then(|| ("arb", "role = 'arbiter'".to_owned()));
    fill(&mut file, "cluster", "name = 'lb'\nkey_file = '/etc/baton/cluster.key'");
    fill(&mut file, "this", &format!("name = '{}'", nodes[0]));
    let members = file.entry("voter").or_insert(Value::Array(Vec::new())).as_array_mut().unwrap();
    for (id, (name, keys)) in (1..).zip(nodes.map(node).into_iter().chain(arbiter)) {
        if !members.iter().any(|member| member["name"].as_str() == Some(name)) {
            members.push(table(&format!("id = {id}\nname = '{name}'\nbackplane = ['10.0.0.{id}']\n{keys}")).into());
        }
    }
    file.to_string()
}

#[test]
fn every_toml_block_is_valid() {
    let key = ClusterKey::random().unwrap();
    let (mut checked, mut failures) = (0, Vec::new());
    for (path, page) in pages() {
        for block in blocks(&page) {
            checked += 1;
            if let Err(errors) =
                baton_config::check_text(&path, &complete(block), None, &key, baton_resources::parsers())
            {
                failures.push(format!("{}:\n{block}{errors:?}", path.display()));
            }
        }
    }
    assert!(checked > 30 && failures.is_empty(), "{}", failures.join("\n\n"));
}
