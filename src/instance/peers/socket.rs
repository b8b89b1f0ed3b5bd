//! Sockets whose other end is missed in time.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::SockRef;
use tokio::net::TcpSocket;

/// A socket for an address of this family.
pub fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// Makes a connection's end noticed within about `detection`, also if nothing is being sent.
pub fn tune(socket: &impl AsFd, detection: Duration) -> io::Result<()> {
    let seconds = u32::try_from(detection.as_secs().div_ceil(2)).unwrap_or(30);
    let ms = u32::try_from(detection.as_millis()).unwrap_or(u32::MAX);
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &seconds.max(1))?;
    setsockopt(socket, sockopt::TcpKeepInterval, &1)?;
    setsockopt(socket, sockopt::TcpKeepCount, &3)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &ms)?;
    Ok(())
}

/// Has lost heartbeats sent again at a steady pace. With pauses that double, a link that was broken for one second stays silent for two,
/// which is a primary's whole lease.
pub fn retransmit_steadily(socket: &impl AsFd) {
    let socket = SockRef::from(socket);
    // Linux does so only once a connection has left its slow start, and with BBR a quiet one never does. Anybody may choose Reno.
    // Some sandboxes have neither option, which is no reason to go without peers.
    let _ = socket.set_tcp_congestion(b"reno");
    let _ = socket.set_tcp_thin_linear_timeouts(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_takes_what_makes_retransmissions_steady() {
        let socket = TcpSocket::new_v4().unwrap();
        retransmit_steadily(&socket);
        let socket = SockRef::from(&socket);
        assert!(socket.tcp_thin_linear_timeouts().unwrap());
        assert!(socket.tcp_congestion().unwrap().starts_with(b"reno"));
    }
}
