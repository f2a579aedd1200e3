//! One DNS query over UDP.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

const TIMEOUT: Duration = Duration::from_secs(1);

/// The DNS name of the API server's Service.
pub(super) fn api_name(domain: &str) -> String {
    format!("kubernetes.default.svc.{domain}")
}

/// Asks `server` for the addresses of the Service `kubernetes` in the server's own IP family, and waits one second.
pub fn resolve_api(from: IpAddr, server: SocketAddr, domain: &str) -> anyhow::Result<Vec<IpAddr>> {
    let (name, kind) = (api_name(domain), if server.is_ipv6() { RecordType::AAAA } else { RecordType::A });
    let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(&name)?, kind));
    let (socket, mut buffer) = (UdpSocket::bind((from, 0))?, [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(&query.to_vec()?)?;
    let length = socket.recv(&mut buffer).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => anyhow::anyhow!("no answer"),
        _ => error.into(),
    })?;
    let response = Message::from_vec(&buffer[..length])?;
    let code = response.metadata.response_code;
    ensure!(code == ResponseCode::NoError, "DNS query for {name} failed: {code}");
    Ok(response.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

/// Returns the first name server in the text of a `resolv.conf`.
pub(super) fn name_server(resolv_conf: &str) -> Option<IpAddr> {
    resolv_conf.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|key| *key == "nameserver").and(words.next())?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_valid_name_server_is_used() {
        let text =
            "# nameserver 1.1.1.1\r\nsearch a\nnameserver\nnameserver x\nnameserver  fd00::a \nnameserver 2.2.2.2";
        assert_eq!(name_server(text), "fd00::a".parse().ok());
        assert_eq!(name_server(""), None);
    }
}
