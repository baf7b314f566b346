//! Generates the evidence in docs/reference/support-matrix.md from the tests and the sites.

mod claims;
mod traits;

use std::{env, fs, path::Path};

use anyhow::{Context as _, Result, ensure};

use self::claims::{Claim, Fidelity};
use crate::{in_guests, in_namespaces};

const SECTIONS: [&str; 6] = ["platforms", "hosts", "services", "storage", "networks", "procedures"];
const WIDTH: usize = 100;

#[test]
fn the_page_is_up_to_date() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut claims = claims::in_targets(&root.join("tests/tests"), "")?;
    claims.extend(claims::in_targets(&root.join("agent/tests"), "baton::")?);
    claims.sort_by_key(|claim| (claim.subject.to_lowercase(), claim.test.name.clone()));
    for claim in &claims {
        ensure!(SECTIONS.contains(&claim.section.as_str()), "{}: the sections are {SECTIONS:?}", claim.test.name);
    }

    let file = root.join("docs/reference/support-matrix.md");
    let mut page = fs::read_to_string(&file)?;
    for section in SECTIONS {
        let entries: String = claims.iter().filter(|claim| claim.section == section).map(entry).collect();
        fill(&mut page, section, &entries)?;
    }
    fill(&mut page, "in_namespaces", &traits::table(in_namespaces::SITES))?;
    fill(&mut page, "in_guests", &traits::table(in_guests::SITES))?;
    if env::var_os("BATON_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&file, &page)?;
    }
    ensure!(
        fs::read_to_string(&file)? == page,
        "docs/reference/support-matrix.md is out of date; run \
         `BATON_UPDATE_DOCS=1 cargo test -p baton-lab --test sites support_matrix` to regenerate it"
    );
    Ok(())
}

/// Replaces the text between the markers of a section.
fn fill(page: &mut String, section: &str, text: &str) -> Result<()> {
    let marker = format!("<!-- begin {section} -->\n");
    let start = page.find(&marker).with_context(|| format!("the page has no {marker}"))? + marker.len();
    let length =
        page[start..].find(&format!("<!-- end {section} -->")).with_context(|| format!("{section} has no end"))?;
    page.replace_range(start..start + length, &format!("\n{text}\n"));
    Ok(())
}

/// Returns a list item. A table with the names of tests would be too wide for a phone.
fn entry(claim: &Claim) -> String {
    let fidelity = match claim.fidelity {
        Fidelity::Real => "real",
        Fidelity::Imitated => "imitated",
    };
    let mut description = format!("**{}** ({fidelity}). {}", claim.subject, claim.tested);
    if let Some(not_tested) = &claim.not_tested {
        description = format!("{description} *Not tested:* {not_tested}");
    }
    let mut evidence = format!("`{}`", claim.test.name);
    if let Some(command) = &claim.test.command {
        evidence = format!("{evidence},\n  run by `{command}`");
    }
    format!("{}\n  <br>{evidence}\n", wrapped_item(&description))
}

fn wrapped_item(text: &str) -> String {
    let mut item = String::from("-");
    let mut column = 1;
    for word in text.split(' ') {
        if column + 1 + word.len() > WIDTH {
            item.push_str("\n ");
            column = 1;
        }
        item.push(' ');
        item.push_str(word);
        column += 1 + word.len();
    }
    item
}
