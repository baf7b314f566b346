//! Tests of the copying of maps and ACLs: their syntax, their order and their size.

use std::fs;

use crate::{
    lab::{Lab, Node, isolated},
    pair::CFG,
};

fn assert_copied(lab: &Lab, owner: &mut Node, standby: &mut Node) {
    assert_eq!(lab.hand_over(owner, standby), "");
    for kind in ["map", "acl"] {
        assert_eq!(lab.entries(standby, kind), lab.entries(owner, kind));
    }
}

#[test]
fn no_way_of_saving_a_file_looks_like_a_change() {
    isolated(|lab| {
        lab.write_data();
        let text =
            b"\xef\xbb\xbf/bom 1\r\n# comment\r\n\r\n  # indented\n\t/tab\t a\tb \t\n/alone\n/twice 1\n/twice 2\n\
                     /caf\xe9 latin\n/cr 1\r/lost 2\n \n/last without end";
        for file in ["a.map", "a.acl"] {
            fs::write(lab.path(file), text).unwrap();
        }
        let mut owner = lab.serving(lab.start("lb1", CFG));
        assert_eq!(owner.changes(), Vec::<String>::new());
        lab.api(&owner, "set map DIR/a.map /twice 3;del map DIR/a.map /alone;add acl DIR/a.acl /new");
        assert_copied(lab, &mut owner, &mut lab.start("lb2", CFG));
    });
}

#[test]
fn text_from_a_list_stays_data() {
    isolated(|lab| {
        let (mut owner, mut standby) = lab.pair();
        let texts = [
            "a;disable server b/s2",
            "b\\;disable server b/s2",
            "c\\",
            "<<",
            "d <<",
            "e<<EOF",
            "@1",
            "#0x1",
            "\"f' $x",
            "g\th",
            "ü\u{1b}",
            " i ",
        ];
        for text in texts {
            let word: String = text.chars().flat_map(|character| ['\\', character]).collect();
            lab.api(&owner, &format!("add acl DIR/a.acl {word};add map DIR/a.map {word} {word}"));
        }
        assert_eq!(lab.entries(&owner, "acl")[1..], texts);
        assert_copied(lab, &mut owner, &mut standby);
        assert!(lab.api(&standby, "get map DIR/a.map d").contains("found=no"), "a key was split at its space");
        // These need a transaction, which sends all entries again.
        lab.api(&owner, "add map DIR/a.map <<\nempty \nk 1\nk 2\n");
        assert_copied(lab, &mut owner, &mut standby);
        assert!(standby.server("s2").ends_with("ready"));
        owner.reload();
        assert_copied(lab, &mut owner, &mut standby);
    });
}

#[test]
fn the_order_of_a_map_is_copied_and_restored() {
    isolated(|lab| {
        let (mut owner, mut standby) = lab.pair();
        let versions = [
            "/new 1\n/x/ first\n/x second\n/ rest",
            "/x second\n/ rest\nb 1\na 1",
            "/ rest\na 1\nb 1",
            "/ rest\n/x/ first",
        ];
        for (version, entries) in (1..).zip(versions) {
            lab.api(&owner, "prepare map DIR/a.map");
            lab.api(&owner, &format!("add map @{version} DIR/a.map <<\n{entries}\n"));
            lab.api(&owner, &format!("commit map @{version} DIR/a.map"));
            assert_eq!(lab.entries(&owner, "map").join("\n"), entries);
            assert_copied(lab, &mut owner, &mut standby);
            standby.reload();
            assert_copied(lab, &mut owner, &mut standby);
        }
        owner.reload();
        assert_copied(lab, &mut owner, &mut standby);
    });
}

#[test]
fn a_large_map_refuses_no_move_and_its_changes_follow() {
    isolated(|lab| {
        lab.write_data();
        lab.write("a.map", &(0..250_000).map(|n| format!("/{n} old\n")).collect::<String>());
        let mut owner = lab.serving(lab.start("lb1", CFG));
        let mut standby = lab.start("lb2", CFG);
        assert_eq!(lab.hand_over(&mut owner, &mut standby), "");
        lab.api(&owner, "set map DIR/a.map /7 new;del map DIR/a.map /8");
        for batch in 0..20 {
            let entries: String = (0..500).map(|n| format!("/more/{batch}/{n} added\n")).collect();
            lab.api(&owner, &format!("add map DIR/a.map <<\n{entries}"));
        }
        crate::lab::until(|| standby.query("show map").contains("entry_cnt=259999"), || standby.query("show map"));
        owner.changes();
        standby.changes();
        assert!(lab.entries(&standby, "map") == lab.entries(&owner, "map"));
    });
}

#[test]
fn a_list_whose_commands_keep_failing_is_reported_and_holds_up_nothing_else() {
    isolated(|lab| {
        lab.write_data();
        let mut owner = lab.serving(lab.start("lb1", CFG));
        let mut standby = lab.start("lb2", &CFG.replace("global", "global\n tune.bufsize 4096"));
        lab.api(&owner, &format!("add map DIR/a.map /long {}", "x".repeat(6_000)));
        crate::lab::until(|| standby.warning().contains("keep failing"), || "no warning".into());

        lab.api(&owner, "disable server b/s2");
        let skipped = lab.hand_over(&mut owner, &mut standby);
        assert!(skipped.contains("a.map") && !skipped.contains("newest"), "{skipped}");
        assert_eq!(standby.changes(), ["server b/s2 state"]);

        lab.api(&owner, "set map DIR/a.map /long short");
        assert_eq!(standby.warning(), "");
        assert_copied(lab, &mut owner, &mut standby);
    });
}
