use super::*;
use crate::{fixture::healthy, outlook::Outcome, outlook::Risk};

#[test]
fn one_sentence_says_whether_clients_are_served_and_what_is_at_stake() {
    let mut status = healthy();
    assert_eq!(status.verdict(), (Severity::Well, "web is served, and any one machine may fail".to_owned()));
    status.risks = vec![Risk {
        failure: "v1".into(),
        groups: vec!["web".into()],
        then: Outcome::Stops,
        why: "nobody else can".into(),
        next: String::new(),
    }];
    assert_eq!(status.verdict().1, "web is served, but one more failure would stop it");
    status.groups[0].owner = None;
    assert_eq!(status.verdict(), (Severity::Down, "1 of 1 group is down: web".to_owned()));
    status.groups[0].stopped = true;
    assert_eq!(status.verdict().0, Severity::AtRisk, "what was ordered is no outage");
    status.voters[1].life = Life::Silent;
    status.voters[2].life = Life::Silent;
    assert_eq!(status.verdict().0, Severity::Down);
}

#[test]
fn the_gravest_comes_first_and_each_has_a_next_step() {
    let mut status = healthy();
    status.voters[1].life = Life::Silent;
    status.groups[0].owner = None;
    status.fronts[0].up = false;
    status.find_warnings();
    let found = status.concerns();
    assert_eq!(found[0].text, "web has no owner: it waits");
    assert_eq!(found[0].next.as_ref().unwrap().command, "baton explain web");
    let silent = found.iter().find(|c| c.text.starts_with("v2 is silent")).unwrap();
    assert_eq!(silent.next.as_ref().unwrap().text(), "on v2: `systemctl status baton`");
    assert!(found.iter().all(|c| c.next.is_some() || c.text.contains('`')), "{found:?}");
}
