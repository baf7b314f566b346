//! Tests of the copying of runtime changes between two HAProxy instances.

use std::{fs, io::Write as _, os::unix::net::UnixStream, thread, time::Duration};

use baton_resources::{Resource as _, Stateful as _, haproxy::Contact};

use crate::{
    lab::{context, isolated, kill, until},
    pair::{CFG, certificate},
};

const NONE: [&str; 0] = [];

#[test]
fn every_setting_of_a_server_is_copied_and_taken_back() {
    isolated(|lab| {
        let (mut owner, mut standby) = lab.pair();
        until(|| owner.query("show servers state").contains(" s6 127.0.0.1 0 "), || "s6 is still up".into());
        assert_eq!(owner.changes(), NONE);
        for (change, undo) in [
            ("set server b/s2 weight 7", "set server b/s2 weight 100%"),
            ("set server b/s2 state drain", "set server b/s2 state ready"),
            ("disable server b/s4", "enable server b/s4"),
            ("enable server b/s3", "disable server b/s3"),
            ("set server b/s2 addr ::1", "set server b/s2 addr 127.0.0.1"),
            ("set server b/s2 addr 127.0.0.1 port 1", "set server b/s2 addr 127.0.0.1 port 9002"),
            ("set server b/s2 health down", "set server b/s2 health up"),
            ("disable health b/s1", "enable health b/s1"),
            ("disable agent b/s5", "enable agent b/s5"),
        ] {
            for (command, count) in [(change, 1), (undo, 0)] {
                owner.query(command);
                assert_eq!(lab.hand_over(&mut owner, &mut standby), "", "{command}");
                assert_eq!(standby.changes().len(), count, "{command}");
                for name in ["s2", "s3", "s4"] {
                    assert_eq!(standby.server(name), owner.server(name));
                }
            }
        }
    });
}

#[test]
fn the_standbys_newer_files_stay_in_effect_beside_a_copied_change() {
    isolated(|lab| {
        lab.write_data();
        let mut owner = lab.serving(lab.start("lb1", CFG));
        lab.edit("a.acl", "/admin\n");
        lab.edit("a.map", "/ new\n");
        let mut standby = lab.start("lb2", &CFG.replace("9002 weight 50", "9012 weight 60").replace("disabled", ""));
        lab.api(&owner, "set server b/s2 addr 127.0.0.2;add acl DIR/a.acl /abuse;set map DIR/a.map / set");
        assert_eq!(lab.hand_over(&mut owner, &mut standby), "");
        assert_eq!(standby.server("s2"), "127.0.0.2:9012 60 ready");
        assert_eq!(standby.server("s3"), "127.0.0.1:9003 1 ready");
        assert_eq!(lab.entries(&standby, "acl"), ["/admin", "/abuse"]);
        assert_eq!(lab.entries(&standby, "map"), ["/ set"]);
        lab.api(&owner, "set map DIR/a.map / rest");
        until(|| lab.entries(&standby, "map") == ["/ new"], || "the change was not taken back".into());
    });
}

#[test]
fn a_reload_of_the_owner_discards_changes_and_a_crash_does_not() {
    isolated(|lab| {
        let (mut owner, mut standby) = lab.pair();
        owner.query("set server b/s2 state maint");
        lab.hand_over(&mut owner, &mut standby);
        standby.reload();
        assert!(standby.server("s2").ends_with("maint"));

        kill(owner.worker());
        while owner.event() != baton_resources::HealthEvent::Restarted {}
        until(|| owner.server("s2").ends_with("maint"), || "the crash has lost the change".into());

        owner.reload();
        lab.hand_over(&mut owner, &mut standby);
        assert!(owner.server("s2").ends_with("ready") && standby.server("s2").ends_with("ready"));
    });
}

#[test]
fn the_next_agent_tells_copies_from_the_nodes_own_changes() {
    isolated(|lab| {
        let (mut owner, mut standby) = lab.pair();
        standby.query("set server b/s2 weight 1");
        lab.api(&owner, "set server b/s2 weight 2;add acl DIR/a.acl /abuse");
        assert!(lab.hand_over(&mut owner, &mut standby).contains("server b/s2 weight (lb2 keeps its own change)"));
        assert!(standby.warning().contains("b/s2 weight"));

        drop(standby);
        lab.api(&owner, "del acl DIR/a.acl /abuse");
        lab.edit("a.acl", "/not-loaded\n");
        let mut standby = lab.adopt("lb2", lab.spec("lb2"));
        lab.hand_over(&mut owner, &mut standby);
        assert_eq!(lab.entries(&standby, "acl"), ["/private"]);
        assert_eq!(standby.server("s2"), "127.0.0.1:9002 1 ready");

        lab.complete(owner.haproxy.stop(&context())).unwrap();
        lab.hand_over(&mut lab.serving(standby), &mut owner);
        assert_eq!(owner.server("s2"), "127.0.0.1:9002 1 ready");
    });
}

#[test]
fn changes_from_before_the_adoption_are_copied_only_if_the_files_tell_them() {
    isolated(|lab| {
        lab.write_data();
        drop(lab.start("lb1", CFG));
        fs::remove_file(lab.path("run/web-haproxy-lb1.changes")).unwrap();
        let unwatched = lab.node("lb1", lab.spec("lb1"));
        lab.api(&unwatched, "set server b/s2 addr 127.0.0.2;set map DIR/a.map / set;add acl DIR/a.acl /early");
        lab.edit("a.acl", "/admin\n");

        let mut owner = lab.serving(lab.adopt("lb1", lab.spec("lb1")));
        let mut standby = lab.start("lb2", CFG);
        lab.api(&owner, "add acl DIR/a.acl /late");
        let skipped = lab.hand_over(&mut owner, &mut standby);
        assert!(skipped.contains("a.acl (Baton cannot know what HAProxy on lb1 loaded"), "{skipped}");
        assert_eq!(lab.entries(&standby, "acl"), ["/admin", "/late"]);
        assert_eq!(lab.entries(&standby, "map")[2], "/ set");
        assert_eq!(standby.server("s2"), "127.0.0.2:9002 50 ready");
    });
}

#[test]
fn added_servers_and_certificates_are_reported_until_both_nodes_have_them() {
    isolated(|lab| {
        let (owner, standby) = lab.pair();
        let renewal = format!("set ssl cert DIR/site.pem <<\n{}", certificate());
        for (commands, name) in [
            (["experimental-mode on;add server b/new 127.0.0.1:9001", "enable server b/new"], "server b/new"),
            (["disable server b/s2", "experimental-mode on;del server b/s2"], "server b/s2"),
            ([&renewal, "commit ssl cert DIR/site.pem"], "site.pem"),
        ] {
            commands.iter().for_each(|command| drop(lab.api(&owner, command)));
            assert!(standby.warning().contains(name));
            commands.iter().for_each(|command| drop(lab.api(&standby, command)));
            assert_eq!(standby.warning(), "");
        }
        owner.reload();
        standby.changes();
        assert!(standby.server("new").ends_with("ready"), "a reload of the owner has disabled the standby's server");
    });
}

#[test]
fn another_session_that_reads_the_certificates_does_not_look_like_a_change() {
    isolated(|lab| {
        lab.write_data();
        let owner = lab.serving(lab.start("lb1", CFG));
        // HAProxy keeps its certificates locked until it has sent the whole list, and nobody reads this one.
        for number in 0..200 {
            lab.api(&owner, &format!("new ssl cert {number}{}.pem", "x".repeat(3000)));
        }
        let socket = &owner.socket;
        let lock = || UnixStream::connect(socket).and_then(|mut it| it.write_all(b"show ssl cert\n").map(|()| it));
        let pause = || thread::sleep(Duration::from_millis(1));
        thread::scope(|scope| {
            let reader = scope.spawn(|| (0..2000).try_for_each(|_| lock().map(|_session| pause()).map(|()| pause())));
            while !reader.is_finished() {
                assert_eq!(owner.changes(), NONE);
            }
            reader.join().unwrap().unwrap();
        });

        // A lasting lock does not hide the changes of other parts.
        let mut sessions = Vec::new();
        let is_locked = || {
            sessions.push(lock().unwrap());
            pause();
            owner.query("show ssl cert").contains("locked")
        };
        until(is_locked, || "the certificates are not locked".into());
        owner.query("set server b/s2 state maint");
        assert_eq!(owner.changes(), ["server b/s2 state"]);
    });
}

#[test]
fn nothing_is_copied_if_the_key_turns_it_off() {
    isolated(|lab| {
        drop(lab.pair());
        let [owner, standby] =
            ["lb1", "lb2"].map(|name| lab.adopt(name, baton_config::Haproxy { copy_changes: false, ..lab.spec(name) }));
        let mut owner = lab.serving(owner);
        owner.query("set server b/s2 state maint");
        assert_eq!(owner.changes(), ["server b/s2 state"]);
        assert_eq!(lab.complete(owner.haproxy.export()).unwrap(), baton_resources::Export::default());
        lab.drain(&mut owner).unwrap();
        assert!(owner.server("s2").ends_with("maint") && standby.changes().is_empty());
    });
}

#[test]
fn a_socket_without_admin_rights_is_reported() {
    isolated(|lab| {
        lab.write_data();
        let mut owner = lab.serving(lab.start("lb1", CFG));
        lab.write("lb2.cfg", &CFG.replace("NODE", "lb2").replace("level admin", "level user"));
        let mut standby = lab.node("lb2", lab.spec("lb2"));
        lab.complete(baton_resources::Standby::start_standby(&mut standby.haproxy)).unwrap();
        assert!(lab.reason(&mut standby).contains("is missing `level admin`"));
        owner.query("set server b/s2 state maint");
        assert!(lab.hand_over(&mut owner, &mut standby).contains("HAProxy on lb2 does not accept it"));
    });
}

#[test]
fn the_state_of_an_older_agent_only_takes_servers_out_of_service() {
    isolated(|lab| {
        lab.contact = Contact::Outdated;
        let (mut owner, mut standby) = lab.pair();
        owner.query("set server b/s2 state drain;set server b/s2 weight 3");
        assert!(lab.hand_over(&mut owner, &mut standby).contains("an older Baton"));
        assert_eq!(standby.server("s2"), "127.0.0.1:9002 50 drain");
        assert!(lab.complete(standby.haproxy.import(b"nonsense")).is_err());

        owner.query("set server b/s2 state ready;set server b/s2 weight 50");
        let state = String::from_utf8(lab.complete(owner.haproxy.export()).unwrap().state).unwrap();
        assert!(state.contains("s2") && !state.contains("s1"), "an older agent must hear what was taken back: {state}");
    });
}
