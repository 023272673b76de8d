//! Plays both the client and the server of an [`HttpProxy`].

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use rowlock_program::{Exchange, HttpProxy};

fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        thread::sleep(Duration::from_millis(1));
    }
}

struct Peer(TcpStream);

impl Peer {
    fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).unwrap();
    }

    fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let mut bytes = vec![0; expected.as_ref().len()];
        self.0.read_exact(&mut bytes).unwrap();
        let text = String::from_utf8_lossy;
        assert_eq!(text(&bytes), text(expected.as_ref()));
    }

    /// Asserts that nothing arrives for a moment. A slow machine cannot make this fail.
    fn expect_silence(&mut self) {
        let timeout = Duration::from_millis(20);
        self.0.set_read_timeout(Some(timeout)).unwrap();
        assert!(self.0.read(&mut [0]).is_err());
        self.0.set_read_timeout(None).unwrap();
    }

    fn expect_end(&mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
    }
}

struct Fixture(HttpProxy, TcpListener);

impl Fixture {
    fn new() -> Fixture {
        let proxy = HttpProxy::listen(0).unwrap();
        let server = TcpListener::bind(("127.0.0.1", proxy.server_port())).unwrap();
        Fixture(proxy, server)
    }

    fn connect(&self, bytes: impl AsRef<[u8]>) -> Peer {
        let mut client = Peer(TcpStream::connect(("127.0.0.1", self.0.port())).unwrap());
        client.send(bytes);
        client
    }

    /// Forwards the next request, which must reach the server unchanged.
    fn forward(&self, bytes: impl AsRef<[u8]>) -> (Exchange, Peer) {
        let exchange = eventually(|| self.0.next_exchange());
        exchange.forward();
        let mut server = Peer(self.1.accept().unwrap().0);
        server.expect(bytes);
        (exchange, server)
    }
}

#[test]
fn a_chunked_request_is_continued_and_joined() {
    let fixture = Fixture::new();
    let head = "POST /a?b HTTP/1.1\r\nExpect: 100-continue\r\nCookie: c\r\n\
                Transfer-Encoding: chunked\r\n\r\n";
    let mut client = fixture.connect(head);
    client.expect("HTTP/1.1 100 Continue\r\n\r\n");
    client.send("1\r\nx\r\n1\r\ny\r\n0\r\n");
    client.expect_silence();
    assert!(fixture.0.next_exchange().is_none());
    client.send("\r\n");
    let (exchange, mut server) = fixture.forward(format!("{head}1\r\nx\r\n1\r\ny\r\n0\r\n\r\n"));
    let request = &exchange.request;
    assert_eq!((&*request.path, &*request.body), ("/a?b", "xy"));
    assert_eq!(request.headers, [("Cookie".to_owned(), "c".to_owned())]);
    server.send("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 X\r\nConnection: keep-alive\r\n\r\n");
    assert_eq!(eventually(|| exchange.ending()).unwrap().status, 204);
    drop(exchange);
    client.expect("HTTP/1.1 204 X\r\nConnection: close\r\n\r\n");
    client.expect_end();
}

#[test]
fn the_end_of_a_response_is_withheld_and_silent_clients_delay_nobody() {
    let fixture = Fixture::new();
    let _silent = fixture.connect("");
    let _slow = fixture.connect("GET /slow HT");
    let request = "GET / HTTP/1.1\r\n\r\n";
    let mut client = fixture.connect(request);
    let (exchange, mut server) = fixture.forward(request);
    server.send("HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n");
    client.expect("HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n");
    client.expect("1\r\nx\r\n0\r\n");
    assert!(exchange.ending().is_none());
    server.send("\r\n");
    assert_eq!(eventually(|| exchange.ending()).unwrap().status, 200);
    client.expect_silence();
    drop(exchange);
    client.expect("\r\n");
    client.expect_end();
}

#[test]
fn streams_and_upgrades_pass_through() {
    let stream = "HTTP/1.1 200 X\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n";
    for (request, response, reason) in [
        ("GET / HTTP/1.1\r\n\r\n", stream, "stream of events"),
        (
            "GET / HTTP/1.1\r\nUpgrade: websocket\r\n\r\n",
            "HTTP/1.1 101 X\r\nConnection: Upgrade\r\n\r\n",
            "another protocol",
        ),
    ] {
        let fixture = Fixture::new();
        let mut client = fixture.connect(request);
        let (exchange, mut server) = fixture.forward(request);
        server.send(response);
        let ending = eventually(|| exchange.ending());
        assert!(ending.unwrap_err().contains(reason));
        drop(exchange);
        client.expect(response);
        server.send("more");
        client.expect("more");
        drop(client);
        server.expect_end();
    }
}

#[test]
fn a_binary_body_is_forwarded_but_not_kept() {
    let fixture = Fixture::new();
    let request = b"PUT /a HTTP/1.1\r\nContent-Length: 1\r\n\r\n\xff";
    let mut client = fixture.connect(request);
    let (exchange, server) = fixture.forward(request);
    assert!(exchange.obstacle.as_ref().unwrap().contains("UTF-8"));
    drop(server);
    assert!(eventually(|| exchange.ending()).is_err());
    client.expect_end();
}
