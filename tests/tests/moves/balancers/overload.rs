//! A rush of clients fills the service, so that the README's check gets no answer.

use std::{io::Write as _, net::TcpStream, thread::sleep, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    booted_site::{NODES, VIP, client::request},
    topology::CLIENT_NETWORK,
};

use super::{Balancers, CFG, README_CHECK};

/// Times out while the file exists.
const SLOW_CHECK: &str = "[[group.resource]]\nname = 'page'\nkind = 'check'\nscope = 'node'\n\
                          command = ['/bin/sh', '-c', '! test -e /run/slow || sleep 9']\n";

/// Opens more connections to the owner than it can serve, each with an unfinished request.
fn rush(pair: &Balancers) -> Result<Vec<TcpStream>> {
    let connect = |_| {
        let mut stream = TcpStream::connect((VIP, 80))?;
        // A full nginx closes the connection.
        stream.write_all(b"GET / HTTP/1.1\r\n").ok();
        sleep(Duration::from_millis(5));
        Ok(stream)
    };
    pair.scene.client()?.run(move || (0..80).map(connect).collect())?
}

/// Completes the request of a connection that the service has accepted.
fn finish(mut stream: &TcpStream, node: &str) -> Result<()> {
    stream.write_all(b"X-Rest: ")?;
    request(stream, node)
}

fn assert_one_move_and_no_reset(pair: &Balancers, process: &str) -> Result<()> {
    let epoch = pair.epoch()?;
    let first = rush(pair)?;
    pair.await_service("lb2")?;
    let second = rush(pair)?;
    pair.await_output("lb2", "baton status | grep -E '(overloaded|fails) on lb2'", "lb2")?;
    // This is longer than the grace period.
    sleep(Duration::from_secs(5));
    finish(&first[0], "lb1").with_context(|| pair.journals())?;

    // Without its clients, lb1 looks better than lb2.
    drop(first);
    pair.await_output("lb1", "baton status | grep -cE '(overloaded|fails) on lb1'", "0")?;
    sleep(Duration::from_secs(3));
    pair.expect_epoch(epoch + 1)?;
    ensure!(pair.status("lb1")?["groups"][0]["owner"] == "lb2");

    // The same symptom with another cause must move the group.
    pair.run("lb2", &format!("pkill -STOP -x {process}"))?;
    pair.await_service("lb1")?;
    drop(second);
    Ok(())
}

/// Lets [`SLOW_CHECK`] fail on lb1. The memory of a false overload would keep the group in place during a real one.
fn assert_timeouts_are_no_overload(pair: &Balancers) -> Result<()> {
    pair.run("lb1", "touch /run/slow")?;
    pair.await_output("lb1", "baton status --json | grep -o 'failed 3 times'", "failed 3 times")?;
    let status = pair.run("lb1", "baton status --json || true")?;
    ensure!(!status.contains("service_overloaded"), "{status}");
    Ok(())
}

fn small_haproxy(name: &str, options: &str, sections: &str) -> Result<Balancers> {
    let pair = Balancers::with_haproxy_installed(name)?;
    pair.run_on_nodes(&format!("sed -i 's/maxconn 5000/maxconn 60/' {CFG}; systemctl restart haproxy"))?;
    pair.form(options, sections)
}

#[test]
fn a_full_haproxy_keeps_its_connections_and_the_group_moves_once() -> Result<()> {
    assert_one_move_and_no_reset(&small_haproxy("full", "--haproxy", README_CHECK)?, "haproxy")
}

#[test]
fn a_weighted_script_does_not_bounce_the_group_either() -> Result<()> {
    let track = "[[group.track]]\nname = 'page'\nweight = 200\n\
                 command = ['/usr/bin/curl', '-sf', '-m', '0.5', 'http://127.0.0.1/']\n";
    assert_one_move_and_no_reset(&small_haproxy("full-weighted", "", track)?, "haproxy")
}

#[test]
fn a_full_nginx_keeps_its_connections_and_the_group_moves_once() -> Result<()> {
    let pair = Balancers::boot("full-nginx", "& client_header_timeout 1h;")?;
    pair.run_on_nodes(
        "sed -i 's/events {}/events { worker_connections 60; }/' /etc/nginx/nginx.conf; systemctl restart nginx",
    )?;
    assert_one_move_and_no_reset(&pair.form("", README_CHECK)?, "nginx")
}

#[test]
fn a_service_that_answers_with_errors_is_not_overloaded() -> Result<()> {
    let pair =
        Balancers::boot("errors", "& listen 7000; if (-e \\/run\\/broken) { return 503; }")?.form("", README_CHECK)?;
    let mut open = pair.connect("lb1")?;
    pair.run("lb1", "touch /run/broken")?;
    pair.await_service("lb2")?;
    // The client would otherwise get errors for as long as it keeps the connection.
    let error = std::io::Read::read(&mut open, &mut [0]).err().context("the connection was not reset")?;
    ensure!(error.kind() == std::io::ErrorKind::ConnectionReset, "{error}");
    Ok(())
}

#[test]
fn an_overload_does_not_begin_on_a_node_that_gets_no_new_clients() -> Result<()> {
    let pair = small_haproxy("not-full", "--haproxy", SLOW_CHECK)?;
    let mut open = pair.connect("lb1")?;
    open.write_all(b"GET / HTTP/1.1\r\n")?;
    pair.run("lb1", "baton move web lb2 --no-wait")?;
    pair.await_service("lb2")?;
    assert_timeouts_are_no_overload(&pair)?;
    finish(&open, "lb1")
}

#[test]
fn an_owner_that_is_cut_off_from_its_clients_is_not_overloaded() -> Result<()> {
    let pair = Balancers::with_haproxy_installed("cut-off")?;
    let pair = pair.form_on(["10.0.0.1", "10.0.0.2"], "--haproxy", SLOW_CHECK)?;
    let _idle = pair.connect("lb1")?;
    // The owner keeps its lease over the backplane, and its group because the standby is also cut off.
    let faults = pair.scene.lab.network_faults();
    faults.replace(|faults| NODES.iter().try_for_each(|node| faults.cut_off(node, &[CLIENT_NETWORK])))?;
    pair.await_status("cannot reach lb1")?;
    assert_timeouts_are_no_overload(&pair)?;
    faults.heal()?;
    pair.await_service("lb2")
}

#[test]
fn replies_that_do_not_arrive_are_no_sign_of_overload() -> Result<()> {
    let pair = small_haproxy("unheard", "--haproxy", SLOW_CHECK)?;
    let mut open = pair.connect("lb1")?;
    let faults = pair.scene.lab.network_faults();
    faults.drop_inbound(&pair.scene.lab.client()?.name, &[CLIENT_NETWORK])?;
    open.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")?;
    assert_timeouts_are_no_overload(&pair)?;
    faults.heal()?;
    pair.await_service("lb2")
}

#[test]
fn a_weighted_check_that_hung_on_the_standby_does_not_prevent_a_move_under_overload() -> Result<()> {
    let track = "[[group.track]]\nname = 'page'\nweight = 200\n\
                 command = ['/bin/sh', '-c', '! test -e /run/slow || sleep 9; curl -sf -m 0.5 http://127.0.0.1/']\n";
    let pair = small_haproxy("not-full-weighted", "--haproxy", track)?;
    let mut open = pair.connect("lb1")?;
    open.write_all(b"GET / HTTP/1.1\r\n")?;
    pair.run("lb1", "baton move web lb2 --no-wait")?;
    pair.await_service("lb2")?;
    pair.run("lb1", "touch /run/slow")?;
    pair.await_output("lb1", "baton status | grep 'fails on lb1'", "lb1")?;
    pair.run("lb1", "rm /run/slow")?;
    finish(&open, "lb1")?;
    pair.await_output("lb1", "baton status | grep -c 'fails on lb1'", "0")?;
    let _clients = rush(&pair)?;
    pair.await_service("lb1")
}
