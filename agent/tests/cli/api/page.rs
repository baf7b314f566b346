//! Pages that are open, and follow what happens.

use std::{io::Read as _, net::TcpStream};

use super::servers::Servers;

/// Reads until the words come.
fn read_until(stream: &mut TcpStream, words: &str) -> String {
    let (mut read, mut piece) = (String::new(), [0; 16_384]);
    while !read.contains(words) {
        match stream.read(&mut piece) {
            Ok(count) if count > 0 => read.push_str(&String::from_utf8_lossy(&piece[..count])),
            other => panic!("{other:?} instead of \"{words}\" after\n{read}"),
        }
    }
    read
}

#[test]
fn an_open_page_gets_what_has_changed() {
    let servers = Servers::start();
    let page = servers.get("/", "text/html");
    let edition = page.split("data-edition=\"").nth(1).unwrap().split('"').next().unwrap();
    let mut follower = servers.open(&format!("/live?since={edition}"));
    let head = read_until(&mut follower, "\r\n\r\n");
    assert!(head.contains("text/event-stream"), "{head}");
    servers.backend.status.lock().unwrap().groups[0].owner = None;
    let news = read_until(&mut follower, "web has no owner");
    assert!(news.contains("data:verdict ") && !news.contains("data:links "), "only what has changed:\n{news}");
    // Whoever has nothing gets all.
    assert!(read_until(&mut servers.open("/live"), "data:links ").contains("data:events "));
}

#[test]
fn a_crowd_of_open_pages_hides_nothing_from_the_others() {
    let servers = Servers::start();
    // None of them reads.
    let mut crowd: Vec<TcpStream> = (0..70).map(|_| servers.open("/live")).collect();
    let mut answers = crowd.iter_mut().map(|stream| read_until(stream, "\r\n"));
    assert!(answers.all(|answer| answer.contains("200 OK") || answer.contains("503 Service Unavailable")));
    let refused = read_until(&mut servers.open("/live"), "\r\n\r\n");
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    let idle: Vec<TcpStream> = (0..100).map(|_| servers.open("/")).collect();
    assert!(servers.get("/metrics", "*/*").contains("baton_quorum 1"));
    assert!(servers.get("/", "*/*").contains(r#"<th>web<td><b class="well">serving</b>"#));
    drop((crowd, idle));
    // Their places are free again, once the agent has noticed.
    while !read_until(&mut servers.open("/live"), "\r\n").contains("200 OK") {
        std::thread::yield_now();
    }
}
