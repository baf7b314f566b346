//! `baton alert test`: sends a test alert from every member.

use std::io::{self, Write as _};

use crate::{
    client::{Client, ClientError},
    configure::session::Session,
    exit::{CliError, Exit},
};
use baton_rollout::protocol::{AlertTest, MemberReply, MemberRequest};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Send a test alert from every member to every receiver
    ///
    /// Any member may have to send an alert, so each one is tested. Exits with code 1 if a delivery fails.
    Test,
}

pub(super) fn test(client: Client) -> Result<Exit, CliError> {
    let session = Session::open(client)?;
    let members: Vec<_> = session.status.voters.iter().map(|member| member.id).collect();
    let mut results = Vec::new();
    for (member, reply) in members.iter().zip(session.request_all(&members, &MemberRequest::TestAlerts)) {
        let name = session.name(*member);
        match reply {
            Ok(MemberReply::AlertTests(tests)) => results.extend(tests.iter().map(|test| describe(&name, test))),
            Ok(_) => return Err(ClientError::Unexpected.into()),
            Err(error) => results.push(Err(error.to_string())),
        }
    }
    if results.is_empty() {
        return Err(CliError::Failed(
            "there is no alert receiver; add an [[alert]] with `baton config edit`".to_owned(),
        ));
    }
    for result in &results {
        match result {
            Ok(text) => writeln!(io::stdout().lock(), "OK    {text}")?,
            Err(text) => writeln!(io::stdout().lock(), "FAIL  {text}")?,
        }
    }
    Ok(if results.iter().all(Result::is_ok) { Exit::Success } else { Exit::Error })
}

fn describe(member: &str, AlertTest { receiver, error }: &AlertTest) -> Result<String, String> {
    match error {
        None => Ok(format!("{member} sent a test alert to {receiver}")),
        Some(error) => Err(format!("{member} cannot send alerts to {receiver}: {error}")),
    }
}
