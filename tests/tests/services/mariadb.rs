//! `config/mariadb.toml`: Debian's MariaDB on a shared volume.

use anyhow::{Context, Result, ensure};
use baton_lab::{disk::Disk, lock::Exclusive, topology::VIP4, wait};

use super::{TIMEOUT, site::Site};

const DEVICE: &str = "/dev/disk/by-label/mariadb";
/// Initializes the data directory as Debian's package does, and creates a user for the client.
const PREPARE: &str = "mariadb-install-db --user=mysql --datadir=/srv/mysql --skip-test-db --auth-root-authentication-method=socket >/dev/null
mariadbd --user=mysql --datadir=/srv/mysql --bootstrap <<END
FLUSH PRIVILEGES;
CREATE USER shop@'192.0.2.%';
CREATE DATABASE shop;
GRANT ALL ON shop.* TO shop@'192.0.2.%';
END";

fn sql(site: &Site, statement: &str) -> Result<String> {
    let host = format!("--host={VIP4}");
    let arguments = [
        "mariadb",
        "--no-defaults",
        &host,
        "--user=shop",
        "--connect-timeout=2",
        "-BN",
        "--execute",
        statement,
        "shop",
    ];
    site.run_on_client(&arguments)?.with_context(|| format!("MariaDB refused: {statement}"))
}

// Support: services, real: MariaDB on a shared volume
// Tested: Switchover, service crash and agent crash.
#[test]
fn mariadb_keeps_its_rows_through_a_move_and_crashes() -> Result<()> {
    let _lock = Exclusive::take()?;
    let disk = Disk::new("xfs", 512 << 20)?;
    disk.populate("/srv/mysql", PREPARE)?;
    let mut site = Site::open("mariadb.toml", Some((&disk, DEVICE)), |machines| {
        machines.with_file("/etc/mysql/mariadb.conf.d/99-open.cnf", "[mariadbd]\nbind-address = *\n")
    })?;
    let owner = site.owner()?;
    site.assert_start_order(owner, &["volume", "mariadb", "vip"])?;
    sql(&site, "CREATE TABLE orders (n int PRIMARY KEY)")?;
    sql(&site, "INSERT INTO orders VALUES (1)")?;

    let owner = site.move_from(owner)?;
    sql(&site, "INSERT INTO orders VALUES (2)")?;

    site.node(owner)?.run(&["systemctl", "kill", "--signal=KILL", "mariadb"])?;
    // The statement is idempotent, because an attempt whose connection broke may have succeeded.
    wait::until(TIMEOUT, "MariaDB to be back", || Ok(sql(&site, "INSERT IGNORE INTO orders VALUES (3)").is_ok()))?;
    ensure!(site.owner()? == owner, "a single crash moved the group");

    site.kill_agent(owner)?;
    ensure!(sql(&site, "SELECT n FROM orders")? == "1\n2\n3");
    Ok(())
}
