//! Names the commands that start and stop the agent. Advice about another member assumes that it is
//! installed like this one.

use std::env;

/// What runs the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    Systemd,
    Docker,
    Podman,
    Kubelet,
}

impl Supervisor {
    pub fn current() -> Self {
        // Baton's image sets the first variable, Podman the second, and the static pod the third.
        if env::var_os("BATON_CONTAINER").is_none() {
            Self::Systemd
        } else if env::var_os("container").is_some_and(|engine| engine == "podman") {
            Self::Podman
        } else if env::var_os("BATON_STATIC_POD").is_some() {
            Self::Kubelet
        } else {
            Self::Docker
        }
    }

    pub const fn start_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl start baton",
            Self::Docker => "docker compose up --detach",
            Self::Podman => "podman-compose up --detach",
            Self::Kubelet => "systemctl start kubelet",
        }
    }

    pub const fn restart_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl restart baton",
            Self::Docker => "docker compose restart",
            Self::Podman => "podman-compose restart",
            // kubectl cannot be used, because the API server may be behind the VIP.
            Self::Kubelet => "crictl stop $(crictl ps --quiet --name ^baton$)",
        }
    }

    pub const fn status_command(self) -> &'static str {
        match self {
            Self::Systemd => "systemctl status baton",
            Self::Docker => "docker ps --all",
            Self::Podman => "podman ps --all",
            Self::Kubelet => "crictl ps --all --name ^baton$",
        }
    }

    pub const fn log_command(self) -> &'static str {
        match self {
            Self::Systemd => "journalctl -u baton -n 50",
            Self::Docker => "docker compose logs --tail 50",
            Self::Podman => "podman-compose logs --tail 50",
            Self::Kubelet => "tail -n 50 /var/log/pods/kube-system_baton-*/baton/*.log",
        }
    }

    /// Returns what runs `baton` on a machine whose agent has not started yet.
    pub const fn program(self) -> &'static str {
        match self {
            Self::Systemd => "baton",
            Self::Docker | Self::Kubelet => "docker compose run --rm baton",
            Self::Podman => "podman-compose run --rm baton",
        }
    }
}
