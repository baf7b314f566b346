//! Reads a `vrrp_sync_group` block.

use super::{
    super::{blocks::Statement, keywords, mail::Mail, trackers},
    SyncGroup, read_notify_script,
};
use crate::report::{Outcome, Report};

pub(super) fn read_sync_group(block: &Statement, mail: &mut Mail, report: &mut Report) -> SyncGroup {
    const MERGED: &str = "merged into one group";
    block.report_converted(MERGED, report);
    let mut group =
        SyncGroup { name: block.word(1).to_owned(), origin: block.origin, end: block.end, ..SyncGroup::default() };
    for line in block.children() {
        match line.keyword() {
            "group" => {
                line.report_converted(MERGED, report);
                for member in line.children() {
                    member.report_converted(MERGED, report);
                    group.members.extend(member.words_from(0).map(str::to_owned));
                }
            }
            "sync_group_tracking_weight" | "global_tracking" => {
                line.report_converted("weighted checks apply to the whole group", report);
                group.allows_weights = true;
            }
            "smtp_alert" => drop(mail.read(line)),
            _ if trackers::read_tracked(line, &mut group.tracked, report) => {}
            _ if read_notify_script(line, &mut group.notify_scripts, report) => {}
            name if line.body.is_none() && line.word_count() == 1 && !keywords::is_known(name) => {
                line.report_block(
                    Outcome::Changed,
                    "keepalived reads members only in `group { }`; Baton adds this one",
                    report,
                );
                group.members.push(name.to_owned());
            }
            _ => keywords::report_keyword(line, report),
        }
    }
    group
}
