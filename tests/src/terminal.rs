//! A tmux terminal with a shell, in which a test types commands and reads the screen.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::{baton::Baton, lab_dir::LabDir, netns::NetNs, process::Proc, wait};

const TIMEOUT: Duration = Duration::from_secs(60);
const PROMPT: &str = "ready$";

/// A terminal that closes when it is dropped.
pub struct Terminal {
    socket: PathBuf,
    _server: Proc,
}

impl Terminal {
    /// Opens a terminal of the given size, with `baton` on the `PATH`.
    pub fn open(lab_dir: &LabDir, ns: &NetNs, columns: u16, rows: u16) -> Result<Self> {
        let socket = lab_dir.path().join("tmux");
        let configuration = lab_dir.path().join("tmux.conf");
        fs::write(&configuration, "set -g status off\nset -g default-terminal screen-256color\n")?;
        let mut server = Command::new("tmux");
        server.arg("-D").arg("-S").arg(&socket).arg("-f").arg(&configuration);
        server.env("LC_ALL", "C.UTF-8").env_remove("TMUX").env_remove("NO_COLOR");
        let terminal = Self { _server: Proc::spawn(lab_dir, ns, "tmux", server)?, socket };
        wait::until(TIMEOUT, "tmux to listen", || Ok(terminal.socket.exists()))?;
        let path = std::env::var("PATH").unwrap_or_default();
        let program = Baton::binary()?;
        let dir =
            program.parent().and_then(Path::to_str).context("the `baton` binary has no valid parent directory")?;
        let shell = format!("PATH={dir}:{path} PS1='{PROMPT} ' ENV= sh");
        let (columns, rows) = (columns.to_string(), rows.to_string());
        terminal.tmux(&["new-session", "-d", "-x", &columns, "-y", &rows, &shell])?;
        terminal.wait_for_text(&[PROMPT])?;
        Ok(terminal)
    }

    fn tmux(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("tmux");
        let output = command.arg("-S").arg(&self.socket).args(arguments).output().context("cannot run tmux")?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), "`tmux {}` failed: {stderr}", arguments.join(" "));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Presses keys, identified by their tmux names.
    pub fn press(&self, keys: &[&str]) -> Result<()> {
        self.tmux(&[&["send-keys"], keys].concat()).map(drop)
    }

    /// Types a shell command and presses Enter.
    pub fn run(&self, command: &str) -> Result<()> {
        self.tmux(&["send-keys", "-l", command])?;
        self.press(&["Enter"])
    }

    /// Runs a command and records its PID for [`Terminal::signal`]. The command must not contain
    /// quotes.
    pub fn run_tracked(&self, command: &str) -> Result<()> {
        let file = self.pid_file();
        if file.exists() {
            fs::remove_file(&file)?;
        }
        self.run(&format!("sh -c 'echo $$ >{}; exec {command}'", file.display()))
    }

    fn pid_file(&self) -> PathBuf {
        self.socket.with_extension("pid")
    }

    /// Sends a signal to the command that [`Terminal::run_tracked`] started.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let text = fs::read_to_string(self.pid_file()).context("no command is tracked")?;
        let pid = text.trim().parse().ok().and_then(Pid::from_raw).context("the PID file is invalid")?;
        kill_process(pid, signal).context("cannot signal the program on the terminal")
    }

    /// Returns the text on the screen.
    pub fn text(&self) -> Result<String> {
        self.tmux(&["capture-pane", "-p"])
    }

    pub fn resize(&self, columns: u16, rows: u16) -> Result<()> {
        self.tmux(&["resize-window", "-x", &columns.to_string(), "-y", &rows.to_string()]).map(drop)
    }

    /// Waits until the screen contains all the given strings.
    pub fn wait_for_text(&self, expected: &[&str]) -> Result<()> {
        self.wait_until(&format!("{expected:?}"), |text| expected.iter().all(|word| text.contains(word)))
    }

    /// Waits until the text on the screen satisfies `predicate`.
    pub fn wait_until(&self, what: &str, predicate: impl Fn(&str) -> bool) -> Result<()> {
        let mut screen = String::new();
        let found = wait::until(TIMEOUT, &format!("{what} on the terminal"), || {
            screen = self.text()?;
            Ok(predicate(&screen))
        });
        found.with_context(|| format!("the screen shows:\n{screen}"))
    }

    /// Waits for the shell prompt, and checks that the terminal's settings have been restored.
    pub fn wait_until_restored(&self) -> Result<()> {
        self.wait_until("the prompt at the end", |text| text.trim_end().ends_with(PROMPT))?;
        // The shell must be back on the primary screen, with echo enabled.
        self.run("stty -a | grep -o ' echo '; echo ${?}ed")?;
        self.wait_for_text(&["0ed"])?;
        let alternate = self.tmux(&["display-message", "-p", "#{alternate_on}"])?;
        ensure!(alternate.trim() == "0", "the alternate screen is still active");
        self.run("clear")?;
        self.wait_until("an empty screen", |text| !text.contains("0ed"))
    }
}
