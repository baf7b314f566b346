//! Redacts secrets in a support bundle, by the rules of [`baton_rollout::redact`].

use std::path::Path;

use toml::Table;

use baton_rollout::redact::Redactor;

/// The secrets found so far.
#[derive(Debug, Default)]
pub(super) struct Secrets(Redactor);

impl Secrets {
    /// Returns a redacted copy of a configuration and remembers its secrets. Relative paths are
    /// resolved against `dir`.
    ///
    /// Comments are removed, because they may contain anything. Returns `None` if the text is not
    /// valid TOML.
    pub fn redact_config(&mut self, text: &str, dir: &Path) -> Option<String> {
        self.0.files_dir = Some(dir.to_owned());
        let Some(redacted) = self.0.redact_toml(text) else {
            // The agent's error message about the file may quote any of its lines.
            text.split(['"', '\'']).skip(1).step_by(2).for_each(|quoted| self.0.known.insert(quoted));
            return None;
        };
        let without_comments = toml::to_string(&redacted.parse::<Table>().ok()?).ok()?;
        // A secret may also appear under a key that looks harmless.
        Some(self.0.known.replace(&without_comments))
    }

    /// Removes all known secrets from a text, and any value after a keyword such as "password".
    pub fn redact_text(&self, text: &str) -> String {
        self.0.redact_text(text.trim_end_matches('\n')) + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_secrets_are_redacted_and_other_settings_are_kept() {
        let text = r#"
            # the old one was hunter22
            [cluster]
            name = "lb"
            [[group]]
            name = "db"
            [[group.resource]]
            kind = "script"
            command = ["/bin/db", "--password=swordfish1"]
            environment = { USER = "admin", PIN = 1234 }
            url = "https://joe:tiger99@example.net/"
        "#;
        let mut secrets = Secrets::default();
        let clean = secrets.redact_config(text, Path::new("/")).unwrap();
        for secret in ["hunter22", "swordfish1", "admin", "1234", "tiger99"] {
            assert!(!clean.contains(secret), "{secret} in\n{clean}");
        }
        assert!(clean.contains("name = \"db\"") && clean.contains("/bin/db") && clean.contains("USER"), "{clean}");
        let log = secrets.redact_text("connected as admin with swordfish1 or tiger99\n");
        assert_eq!(log, "connected as admin with [removed] or [removed]\n");
        assert_eq!(secrets.redact_config("no toml with \"quoted99\"", Path::new("/")), None);
        assert_eq!(secrets.redact_text("quoted99 at https://joe:x@host/\n"), "[removed] at https://[removed]@host/\n");
    }

    #[test]
    fn the_token_in_the_path_of_an_alert_url_is_redacted() {
        let text = "[[this.alert]]\nurl = \"https://hooks.example.com/services/S3cr3t\"";
        let clean = Secrets::default().redact_config(text, Path::new("/")).unwrap();
        assert!(!clean.contains("S3cr3t"), "{clean}");
    }

    #[test]
    fn secret_after_a_flag_is_redacted_everywhere() {
        for command in [
            r#"["mysqladmin", "--password", "s3cret"]"#,
            r#"["mysqladmin", "-ps3cret"]"#,
            r#"["redis-cli", "-a", "s3cret", "ping"]"#,
            r#"["tool", "--api-key=s3cret"]"#,
            r#"["curl", "-H", "Authorization: Bearer s3cret", "http://x"]"#,
            r#"["/bin/sh", "-c", "mysqladmin -ps3cret ping"]"#,
        ] {
            let text = format!("command = {command}\nnote = \"see s3cret\"\n");
            let mut secrets = Secrets::default();
            let clean = secrets.redact_config(&text, Path::new("/")).unwrap();
            assert!(clean.contains("command") && !clean.contains("s3cret"), "{clean}");
            assert!(!secrets.redact_text(&format!("ran {command}")).contains("s3cret"), "{command}");
        }
    }

    #[test]
    fn command_keeps_its_executable_flags_and_paths() {
        let text = r#"command = ["/usr/bin/tool", "-c", "/etc/tool.conf", "--pin", "tiger", "--port=80", "joe:lion", "-xcat"]"#;
        let clean = Secrets::default().redact_config(text, Path::new("/")).unwrap();
        let kept = r#"command = ["/usr/bin/tool", "-c", "/etc/tool.conf", "--pin", "[removed]", "--port=80", "[removed]", "-x[removed]"]"#;
        assert_eq!(clean.trim_end(), kept);
    }

    #[test]
    fn secrets_in_referenced_files_are_redacted() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("cluster.key", "baton cluster key 1\n0123456789abcdef0123456789abcdef\n");
        write("ceph.keyring", "[client.baton]\n\tkey = AQBsecretsecret==\n\tcaps mon = \"profile rbd\"\n");
        write("haproxy.cfg", "frontend web\n  bind :80\n  stats auth admin:s3cr\n  user joe insecure-password tiger\n");
        let text = "[cluster]\nkey_file = \"cluster.key\"\n[[r]]\nkeyring = \"ceph.keyring\"\nconfig = { lb1 = \"haproxy.cfg\" }\n";
        let mut secrets = Secrets::default();
        secrets.redact_config(text, dir.path()).unwrap();
        let log = "0123456789abcdef0123456789abcdef AQBsecretsecret== s3cr tiger frontend profile\n";
        assert_eq!(secrets.redact_text(log), "[removed] [removed] [removed] [removed] frontend profile\n");
    }
}
