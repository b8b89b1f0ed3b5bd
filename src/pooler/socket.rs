//! The proxy's end of a Unix socket to PgBouncer, which wakes the proxy only if there is data to
//! read.
//!
//! Tokio registers a `UnixStream` for both reading and writing, and Linux reports a Unix socket as
//! writable each time the peer reads from it. That would wake the proxy three times per statement
//! instead of twice. Tokio's pipe types register a descriptor for one direction only, and they work
//! with any nonblocking byte stream. `AsyncFd` could do the same, but requires `unsafe`.

use std::io::{self, Write as _};
use std::os::unix::net;

use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;

/// Splits the socket. It is closed when both halves have been dropped.
pub fn split(stream: UnixStream) -> io::Result<(pipe::Receiver, SocketWriter)> {
    let stream = stream.into_std()?;
    let reader = pipe::Receiver::from_owned_fd_unchecked(stream.try_clone()?.into())?;
    Ok((reader, SocketWriter(stream)))
}

/// The write half. It is registered with Tokio only while the socket's buffer is full.
#[derive(Debug)]
pub struct SocketWriter(net::UnixStream);

impl SocketWriter {
    pub async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = match self.0.write(bytes) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => 0,
            result => result?,
        };
        let (_, rest) = bytes.split_at(written);
        if rest.is_empty() {
            return Ok(());
        }
        let mut sender = pipe::Sender::from_owned_fd_unchecked(self.0.try_clone()?.into())?;
        sender.write_all(rest).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;

    /// Small writes find the buffer full, and large ones fill it midway.
    #[tokio::test]
    async fn writes_wait_for_buffer_space() {
        let sent = (0..=250).collect::<Vec<u8>>().repeat(16 << 10);
        for chunk_bytes in [1 << 10, sent.len()] {
            let (proxy, mut pgbouncer) = UnixStream::pair().unwrap();
            let send = async {
                let (_reader, mut writer) = split(proxy).unwrap();
                for chunk in sent.chunks(chunk_bytes) {
                    writer.write_all(chunk).await.unwrap();
                }
            };
            let mut received = Vec::new();
            let ((), read) = tokio::join!(send, pgbouncer.read_to_end(&mut received));
            assert_eq!(read.unwrap(), sent.len());
            assert!(received == sent);
        }
    }
}
