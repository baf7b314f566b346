//! The defaults of keepalived that no line of its file shows, and that the import does not reproduce.

use baton_joining::writer::{Group, Section};

/// Returns each difference, and whether it applies to these groups.
pub(super) fn differences(groups: &[Group], has_script_user: bool) -> [(bool, &'static str); 3] {
    let sections = |kind| groups.iter().flat_map(move |group| group.sections(kind));
    let has = |section: &Section, key| section.keys.iter().any(|(name, _)| *name == key);
    let mut scripts = ["resource", "track", "notify"].into_iter().flat_map(sections);
    [
        (
            !has_script_user && scripts.any(|script| has(script, "command") && !has(script, "user")),
            "scripts without `user` run as root; keepalived used the user `keepalived_script` if it existed",
        ),
        (
            sections("notify").next().is_some(),
            "a notify script is killed after its `timeout` of 60 s; keepalived set no limit",
        ),
        (
            sections("vip").next().is_some(),
            "only the owner accepts packets for a VIP; under keepalived, a backup also did if it had the address, such \
             as on lo for direct routing",
        ),
    ]
}
