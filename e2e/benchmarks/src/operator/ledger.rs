//! Simulates an idle ledger: a TLS server with an instance's certificate that implements enough of
//! the PostgreSQL protocol for the operator's queries.

use std::sync::Arc;

use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::instances::InstanceId;

const POSTGRES_PORT: u16 = 5432;
const INT8_OID: u8 = 20;
const JSON_OID: u8 = 114;

pub async fn ledger_server(instance: InstanceId, tls: Secret) -> Result<impl Future<Output = ()>> {
    let data = tls.data.unwrap_or_default();
    let pem = |key: &str| {
        data.get(key)
            .with_context(|| format!("the TLS Secret of {instance} lacks {key}"))
    };
    let mut config =
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(&pem("tls.crt")?.0)?],
                PrivateKeyDer::from_pem_slice(&pem("tls.key")?.0)?,
            )?;
    // PostgreSQL does not resume TLS sessions.
    config.send_tls13_tickets = 0;
    let (acceptor, listener) = (
        TlsAcceptor::from(Arc::new(config)),
        instance.listen(POSTGRES_PORT).await?,
    );
    Ok(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_session(
                stream,
                acceptor.clone(),
                instance.is_primary(),
            ));
        }
    })
}

async fn read_body(stream: &mut (impl AsyncRead + Unpin)) -> Result<String> {
    let mut body = vec![0; stream.read_u32().await?.saturating_sub(4) as usize];
    stream.read_exact(&mut body).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Returns the messages for a result with one value.
fn result_row(value: &str) -> Vec<u8> {
    let row = [
        &[0, 1][..],
        &(value.len() as u32).to_be_bytes(),
        value.as_bytes(),
    ]
    .concat();
    [message(b'D', &row), message(b'C', b"SELECT 1\0")].concat()
}

fn query_result(sql: &str) -> Value {
    let now = Timestamp::now();
    if sql.contains("demand") {
        let at = now.as_duration().as_secs_f64();
        json!({ "at": at, "ledger": "simulated", "timeline": 1, "steps": 0, "lanes": [], "busy": [], "room": 80 })
    } else if sql.contains("census") {
        json!({ "at": now.to_string(), "requests": [], "steps": [], "epochs": [], "empty": true })
    } else {
        json!({})
    }
}

async fn serve_session(
    mut stream: TcpStream,
    acceptor: TlsAcceptor,
    is_primary: bool,
) -> Result<()> {
    stream.set_nodelay(true)?;
    read_body(&mut stream).await?;
    stream.write_all(b"S").await?;
    let mut stream = acceptor.accept(stream).await?;
    read_body(&mut stream).await?;
    let ready = message(b'Z', b"I");
    let columns = message(
        b'T',
        &[&b"\0\x01c\0"[..], &[0; 9], &[JSON_OID], &[0xff; 6], &[0; 2]].concat(),
    );
    let (mut output, mut sql) = (
        [message(b'R', &[0; 4]), ready.clone()].concat(),
        String::new(),
    );
    loop {
        if output.ends_with(&ready) {
            stream.write_all(&std::mem::take(&mut output)).await?;
        }
        let (tag, body) = (stream.read_u8().await?, read_body(&mut stream).await?);
        output.extend(match tag {
            // The only simple query whose result matters is `SHOW transaction_read_only`.
            b'Q' => [
                columns.clone(),
                result_row(if is_primary { "off" } else { "on" }),
                ready.clone(),
            ]
            .concat(),
            b'P' => {
                sql = body;
                message(b'1', &[])
            }
            b'D' if sql.contains("$1") => {
                [message(b't', &[0, 1, 0, 0, 0, INT8_OID]), columns.clone()].concat()
            }
            b'D' => [message(b't', &[0, 0]), columns.clone()].concat(),
            b'B' => message(b'2', &[]),
            b'E' => result_row(&query_result(&sql).to_string()),
            b'C' => message(b'3', &[]),
            b'S' => ready.clone(),
            _ => return Ok(()),
        });
    }
}
