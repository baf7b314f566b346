//! Delivers one message to one receiver.

use tokio::time::timeout;
use ureq::Proxy;

use super::{Message, SEND_TIMEOUT, mail, webhook::Webhook};
use baton_config::{Alert, AlertReceiver, Config, Mail, WebhookFormat};
use baton_host::{process::ExitReason, tasks::spawn_blocking};
use baton_resources::command_runner::CommandRunner;

pub(super) enum Receiver {
    Alertmanager(Webhook),
    Chat(Webhook),
    Mail(Mail),
    Command(Vec<String>, CommandRunner),
}

impl Receiver {
    /// `purpose` names the files of a command, so that a test does not interrupt a real alert.
    pub fn new(config: &Config, alert: &Alert, purpose: &str) -> Self {
        match &alert.receiver {
            AlertReceiver::Url { url, format, ca_file } => {
                let webhook = Webhook::new(url.clone(), ca_file.clone(), Proxy::try_from_env());
                if *format == WebhookFormat::Chat { Self::Chat(webhook) } else { Self::Alertmanager(webhook) }
            }
            AlertReceiver::Mail(mail) => Self::Mail(mail.clone()),
            AlertReceiver::Command { words, user } => {
                let all = config.this.alerts.iter().chain(&config.shared.alerts);
                let number = all.take_while(|other| *other != alert).count() + 1;
                let file = |ending: &str| config.this.run_dir.join(format!("{purpose}-{number}.{ending}"));
                Self::Command(words.clone(), CommandRunner::new(file("log"), file("process")).as_user(user.clone()))
            }
        }
    }

    /// Succeeds only if the receiver has accepted the message. It may then name recipients that it has refused.
    pub async fn send(&mut self, message: &Message<'_>) -> Result<Option<String>, String> {
        match self {
            Self::Alertmanager(webhook) => webhook.send(message).await.map(|()| None),
            Self::Chat(webhook) => webhook.send_text(message).await.map(|()| None),
            Self::Mail(settings) => {
                let settings = settings.clone();
                let subject = message.subject();
                let text = message.text();
                let sent = spawn_blocking(move || mail::send(&settings, subject, text)).await;
                let refused = sent.map_err(|error| error.to_string())?.map_err(|error| format!("{error:#}"))?;
                Ok((!refused.is_empty()).then(|| format!("{}; the others got the mail", refused.join("; "))))
            }
            Self::Command(words, runner) => {
                match timeout(SEND_TIMEOUT, runner.call(words.clone(), message.environment())).await {
                    Ok(Ok(answer)) if answer.ended == ExitReason::Code(0) => Ok(None),
                    Ok(Ok(answer)) => Err(answer.describe()),
                    Ok(Err(error)) => Err(error.to_string()),
                    Err(_elapsed) => Err(format!("the command timed out after {} s", SEND_TIMEOUT.as_secs())),
                }
            }
        }
    }
}
