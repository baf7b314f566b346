use clap::Parser;
use serde_json::{Value, json};

use super::{markdown::MISSING, results::Run, *};

fn results(output: Value) -> Results {
    let run = Run { arguments: "example --trials 2".to_owned(), has_succeeded: !output.is_null(), output };
    Results { environment: "Measured here.".to_owned(), runs: vec![run] }
}

/// Copies the published pages to a temporary repository.
fn repository() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("docs")).unwrap();
    for file in [PAGE, README] {
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file), root.path().join(file)).unwrap();
    }
    root
}

#[test]
fn only_the_text_between_the_markers_is_replaced() {
    let page = "a\n<!-- bench:x -->\nold\n<!-- /bench:x -->\nb<!-- bench:xy -->c<!-- /bench:xy -->";
    let replace = |page: &str| markdown::replace(page, "x", |_| "new\n".to_owned()).unwrap();
    assert_eq!(replace(page), page.replace("old", "\nnew\n"));
    assert_eq!(replace(&replace(page)), replace(page));
}

#[test]
fn missing_reversed_and_repeated_markers_are_errors() {
    let (begin, end) = ("<!-- bench:x -->", "<!-- /bench:x -->");
    for markers in [&[begin][..], &[end], &[end, begin], &[begin, end, begin, end]] {
        assert!(markdown::replace(&markers.concat(), "x", str::to_owned).is_err(), "{markers:?}");
    }
}

#[test]
fn numbers_are_grouped_in_thousands() {
    let texts = [0.0, -123.0, 999.96, -1_234_567.0].map(|value| markdown::number(&json!(value), 1));
    assert_eq!(texts, ["0.0", "-123.0", "1,000.0", "-1,234,567.0"]);
}

#[test]
fn every_published_command_parses_and_has_ten_trials() {
    for command in SECTIONS.iter().flat_map(|section| section.exclusive.iter().chain(section.concurrent)) {
        let counts =
            command.split("trials ").skip(1).map(|rest| rest.split(' ').next().unwrap().parse::<u32>().unwrap());
        assert!(counts.filter(|count| *count > 0).min() >= Some(10), "{command}");
        let line = format!("baton-bench {command} --json");
        if let Err(error) = crate::Arguments::try_parse_from(line.split_whitespace()) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn failed_sections_are_published_without_figures() {
    let root = repository();
    for section in &SECTIONS {
        assert!(publish(root.path(), section, &results(Value::Null)).is_err());
    }
    let page = fs::read_to_string(root.path().join(PAGE)).unwrap();
    assert_eq!(page.matches("# Incomplete: this command failed.").count(), SECTIONS.len());
    assert!(!page.contains("| 0") && !page.contains("| never"), "{page}");
    let readme = fs::read_to_string(root.path().join(README)).unwrap();
    assert!(readme.contains("of about 100 | no result | no result | no result | no result |"), "{readme}");
}

#[test]
fn a_failed_trial_fails_the_section_but_keeps_its_results() {
    let root = repository();
    let section = SECTIONS.iter().find(|section| section.name == "failover").unwrap();
    let row = json!({
        "contender": "baton-fast", "fault": "cut-off", "trials": 9,
        "gap_ms": { "median": 7.24, "max": 1200.0 }, "max_overlap_ms": 0.0,
    });
    publish(root.path(), section, &results(json!({ "rows": [row], "failed_trials": 0 }))).unwrap();
    assert!(publish(root.path(), section, &results(json!({ "rows": [row], "failed_trials": 1 }))).is_err());
    let page = fs::read_to_string(root.path().join(PAGE)).unwrap();
    assert!(page.contains("| Baton `fast` | 9 | 7 (1,200) | 0.0 |"), "{page}");
    assert!(page.contains("1 of this command's trials failed.\ncargo xtask bench example --trials 2\n"), "{page}");
}

#[test]
fn clients_that_never_recover_differ_from_a_missing_result() {
    let trials = [(33, Some(8000)), (60, None), (30, Some(8883))]
        .map(|(hanging, half)| json!({ "hanging_percent": hanging, "p50_ms": half, "p99_ms": null }));
    let row = json!({ "name": "pacemaker: all established", "trials": trials });
    let table = tables::recovery(&results(json!({ "rows": [row] })));
    assert!(table.contains(&format!("| 3 | 33.0% (60.0%) | 8,883 (never) | never | {MISSING} |")), "{table}");
}

#[test]
fn a_section_names_its_environment_only_if_it_is_from_another_run() {
    let results = results(Value::Null);
    assert!(!SECTIONS[0].render(&results, "Measured here.").contains("Measured"));
    assert!(SECTIONS[0].render(&results, "Measured elsewhere.").contains("Measured here."));
}

#[test]
fn the_readme_keeps_the_lines_of_other_sections() {
    let old = "| TCP clients that still hang 10 s after a failover | kept |";
    let row = json!({ "system": "baton", "trials": [{ "broken": 1 }, { "broken": 3 }] });
    let table = readme::render(old, "switchover", &results(json!({ "rows": [row] })));
    assert!(table.contains(old) && table.contains("of about 100 | 2 (3) |"), "{table}");
}
