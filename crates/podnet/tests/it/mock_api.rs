//! An API server on loopback that lists fixed objects. Its watches never send an event.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

pub struct MockApi {
    listener: TcpListener,
    /// Lists by resource name. While this is null, requests fail.
    pub lists: Arc<Mutex<Value>>,
}

impl MockApi {
    pub fn start(lists: Value) -> Self {
        let api = Self { listener: TcpListener::bind("127.0.0.1:0").expect("a port"), lists: Arc::new(lists.into()) };
        let (listener, lists) = (api.listener.try_clone().expect("a socket"), api.lists.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let lists = lists.clone();
                std::thread::spawn(move || respond(&stream, &lists));
            }
        });
        api
    }

    /// Clients require a `ca.crt` beside the kubeconfig, even for HTTP.
    pub fn kubeconfig(&self) -> Value {
        let server = format!("http://{}", self.listener.local_addr().expect("an address"));
        json!({
            "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "c", "user": {}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
            "current-context": "c",
        })
    }
}

impl Drop for MockApi {
    fn drop(&mut self) {
        let _ = socket2::SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }
}

fn respond(mut stream: &TcpStream, lists: &Mutex<Value>) -> Option<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request = lines.next()?;
    let resource = request.split([' ', '?']).nth(1)?.rsplit('/').next()?;
    let items = lists.lock().as_object()?.get(resource).cloned().unwrap_or(json!([]));
    if !request.contains("watch=true") {
        let body = json!({"metadata": {"resourceVersion": "1"}, "items": items}).to_string();
        write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len()).ok()?;
    }
    lines.for_each(drop);
    Some(())
}
