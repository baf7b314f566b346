//! `config/web-servers.toml`: nginx in front of Apache.

use anyhow::{Result, ensure};
use baton_lab::{lock::Exclusive, managed::Managed, topology::VIP4};

use super::site::Site;

/// Configures nginx to proxy all requests to Apache.
const PROXY: &str = "server { listen 80 default_server; listen [::]:80 default_server; location / { proxy_pass http://127.0.0.1:8080; } }\n";
/// Configures Apache to respond with the host name.
const PAGES: &str = "ServerName localhost\n<VirtualHost 127.0.0.1:8080>\nDocumentRoot /srv/www\n<Directory /srv/www>\nRequire all granted\n\
                     </Directory>\n</VirtualHost>\n";

fn install(machines: Managed) -> Managed {
    machines
        .with_additions("mkdir -p srv/www\ncp etc/hostname srv/www/index.html\n")
        .with_file("/etc/nginx/sites-enabled/default", PROXY)
        .with_file("/etc/apache2/ports.conf", "Listen 127.0.0.1:8080\n")
        .with_file("/etc/apache2/sites-enabled/000-default.conf", PAGES)
}

// Support: services, real: nginx and Apache
// Tested: Switchover, a crash of nginx, agent crash and power loss.
#[test]
fn nginx_and_apache_serve_through_a_move_and_crashes() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::open("web-servers.toml", None, install)?;
    let url = format!("http://{VIP4}/");
    let page = ["curl", "--silent", "--fail", "--max-time", "2", &url];
    let owner = site.owner()?;
    site.assert_start_order(owner, &["apache", "nginx", "page", "vip"])?;
    site.wait_for_node_name(&page, owner)?;

    let owner = site.move_from(owner)?;
    site.wait_for_node_name(&page, owner)?;

    // A crashed nginx is restarted in place, without a failover.
    let before = site.node(owner)?.property("nginx", "MainPID")?;
    site.node(owner)?.run(&["systemctl", "kill", "--signal=KILL", "nginx"])?;
    ensure!(site.owner()? == owner, "a single crash moved the group");
    site.wait_for_node_name(&page, owner)?;
    ensure!(site.node(owner)?.property("nginx", "MainPID")? != before, "nginx was not restarted");

    let dead = owner;
    let owner = site.kill_agent(dead)?;
    ensure!(owner != dead, "no node took over");
    site.wait_for_node_name(&page, owner)?;
    ensure!(site.node(dead)?.property("nginx", "ActiveState")? == "inactive");

    site.cut_power(owner, None)?;
    site.wait_for_node_name(&page, 1 - owner)?;
    Ok(())
}
