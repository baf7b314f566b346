//! Tests the live updates of the web page.

use std::{io::Read as _, net::TcpStream};

use super::servers::Servers;

/// Reads until `expected` has arrived.
fn read_until(stream: &mut TcpStream, expected: &str) -> String {
    let (mut read, mut buffer) = (String::new(), [0; 16_384]);
    while !read.contains(expected) {
        match stream.read(&mut buffer) {
            Ok(count) if count > 0 => read.push_str(&String::from_utf8_lossy(&buffer[..count])),
            other => panic!("{other:?} instead of \"{expected}\" after\n{read}"),
        }
    }
    read
}

#[test]
fn live_stream_sends_only_changed_sections() {
    let servers = Servers::start();
    let page = servers.get("/", "text/html");
    let edition = page.split("data-edition=\"").nth(1).unwrap().split('"').next().unwrap();
    let mut subscriber = servers.open(&format!("/live?since={edition}"));
    let head = read_until(&mut subscriber, "\r\n\r\n");
    assert!(head.contains("text/event-stream"), "{head}");
    servers.backend.status.lock().unwrap().groups[0].owner = None;
    let update = read_until(&mut subscriber, "web has no owner");
    assert!(
        update.contains("data:verdict ") && !update.contains("data:links "),
        "only changed sections must be sent:\n{update}"
    );
    // A client without an edition receives all sections.
    assert!(read_until(&mut servers.open("/live"), "data:links ").contains("data:events "));
}

#[test]
fn many_live_streams_do_not_block_other_requests() {
    let servers = Servers::start();
    // These clients never read the stream.
    let mut subscribers: Vec<TcpStream> = (0..70).map(|_| servers.open("/live")).collect();
    let mut answers = subscribers.iter_mut().map(|stream| read_until(stream, "\r\n"));
    assert!(answers.all(|answer| answer.contains("200 OK") || answer.contains("503 Service Unavailable")));
    let refused = read_until(&mut servers.open("/live"), "\r\n\r\n");
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    let idle: Vec<TcpStream> = (0..100).map(|_| servers.open("/")).collect();
    assert!(servers.get("/metrics", "*/*").contains("baton_quorum 1"));
    assert!(servers.get("/", "*/*").contains(r#"<th>web<td><b class="well">serving</b>"#));
    drop((subscribers, idle));
    // The slots become free once the server notices the closed connections.
    while !read_until(&mut servers.open("/live"), "\r\n").contains("200 OK") {
        std::thread::yield_now();
    }
}
