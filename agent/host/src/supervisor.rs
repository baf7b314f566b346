//! Names the commands that start and stop the agent. Advice about another member assumes that it is
//! installed like this one.

use std::env;

/// What runs the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    Systemd,
    Docker,
    Podman,
}

impl Supervisor {
    pub fn current() -> Self {
        // Baton's image sets the first variable, and Podman the second.
        if env::var_os("BATON_CONTAINER").is_none() {
            Self::Systemd
        } else if env::var_os("container").is_some_and(|engine| engine == "podman") {
            Self::Podman
        } else {
            Self::Docker
        }
    }

    pub const fn start_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl start baton",
            Self::Docker => "docker compose up --detach",
            Self::Podman => "podman-compose up --detach",
        }
    }

    pub const fn restart_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl restart baton",
            Self::Docker => "docker compose restart",
            Self::Podman => "podman-compose restart",
        }
    }

    pub const fn status_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl status baton",
            Self::Docker => "docker ps --all",
            Self::Podman => "podman ps --all",
        }
    }

    /// Returns what runs `baton` on a machine whose agent has not started yet.
    pub const fn program(self) -> &'static str {
        match self {
            Self::Systemd => "baton",
            Self::Docker => "docker compose run --rm baton",
            Self::Podman => "podman-compose run --rm baton",
        }
    }
}
