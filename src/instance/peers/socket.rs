//! TCP socket options that detect a dead connection quickly. The instance manager uses them for the
//! election messages and the relayed replication connections between PostgreSQL instances.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::SockRef;
use tokio::net::TcpSocket;

/// Creates a socket of the same address family as `address`.
pub fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// Sets `TCP_NODELAY`, keepalives and the user timeout, so that a dead connection is detected
/// within about `detection_timeout`, even when it is idle.
pub fn configure_keepalive(socket: &impl AsFd, detection_timeout: Duration) -> io::Result<()> {
    let seconds = u32::try_from(detection_timeout.as_secs().div_ceil(2)).unwrap_or(30);
    let ms = u32::try_from(detection_timeout.as_millis()).unwrap_or(u32::MAX);
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &seconds.max(1))?;
    setsockopt(socket, sockopt::TcpKeepInterval, &1)?;
    setsockopt(socket, sockopt::TcpKeepCount, &3)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &ms)?;
    Ok(())
}

/// Makes the kernel retransmit lost heartbeats at a constant interval. With exponential backoff, a
/// one-second outage would silence the connection for two seconds, which is a primary's entire
/// lease (how long it may serve without an acknowledged heartbeat).
pub fn enable_linear_retransmits(socket: &impl AsFd) {
    let socket = SockRef::from(socket);
    // Linux uses linear timeouts only after slow start, which a quiet connection never leaves under
    // BBR. Selecting Reno needs no privileges. Ignore errors, because some sandboxes support
    // neither option.
    let _ = socket.set_tcp_congestion(b"reno");
    let _ = socket.set_tcp_thin_linear_timeouts(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_accepts_linear_retransmit_options() {
        let socket = TcpSocket::new_v4().unwrap();
        enable_linear_retransmits(&socket);
        let socket = SockRef::from(&socket);
        assert!(socket.tcp_thin_linear_timeouts().unwrap());
        assert!(socket.tcp_congestion().unwrap().starts_with(b"reno"));
    }
}
