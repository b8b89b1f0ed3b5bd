//! JSON wire format of the election messages that the failover agents of two PostgreSQL instances
//! exchange.
//!
//! An encoded message always fits in one frame of the peer connection, however many failovers have
//! taken place.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use domicile_failover::Message;

/// A failover protocol message with the voter IDs (`NAME/VOLUME`) of its sender and recipient, and
/// the sender's address.
#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) address: IpAddr,
    /// The major version that the sender's PostgreSQL last started with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) major: Option<u32>,
    /// Whether the sender's volume has too little space for a switchover to it.
    #[serde(
        default,
        rename = "lowSpace",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub(super) low_space: bool,
    /// The failure detection time on which the sender bases its lease, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) detection: Option<u32>,
    pub(super) message: Message<String>,
}

impl Envelope {
    pub(super) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    pub(super) fn decode(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(body)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv6Addr;

    use super::*;
    use crate::peers::MAX_MESSAGE_BYTES;
    use domicile_failover::{Configuration, Durability, Era, MAX_ERAS, SyncQuorum, WalState};

    /// Limits imposed by the schema of the store's status.
    const MAX_VOTERS: usize = 32;
    const MAX_NAME_LEN: usize = 128;

    #[test]
    fn largest_message_fits_in_frame() {
        let voters: BTreeSet<String> = (0..MAX_VOTERS)
            .map(|n| format!("{n:0>MAX_NAME_LEN$}"))
            .collect();
        let voter = voters.first().unwrap().clone();
        let configuration = Configuration {
            term: u64::MAX,
            version: u64::MAX,
            primary: voter.clone(),
            voters: voters.clone(),
            witness: Some(voter.clone()),
            sync: SyncQuorum {
                members: voters.clone(),
                acks: usize::MAX,
            },
            durability: Durability::Preferred,
            may_be_primary: voters,
        };
        let era = Era {
            term: u64::MAX,
            timeline: u32::MAX,
            start: u64::MAX,
        };
        let history = vec![era; MAX_ERAS];
        let longest = [
            Message::Heartbeat {
                configuration: configuration.clone(),
                seq: u64::MAX,
                history: history.clone(),
                position: u64::MAX,
            },
            Message::Vote {
                term: u64::MAX,
                wal: Some(WalState {
                    end: u64::MAX,
                    history: history.clone(),
                }),
                configuration: Some(configuration.clone()),
            },
            Message::Accept {
                configuration,
                history,
            },
        ];
        for message in longest {
            let envelope = Envelope {
                from: voter.clone(),
                to: voter.clone(),
                address: Ipv6Addr::from(u128::MAX).into(),
                major: Some(18),
                low_space: true,
                detection: Some(u32::MAX),
                message,
            };
            let body = envelope.encode().unwrap();
            assert!(body.len() * 2 < MAX_MESSAGE_BYTES, "{} bytes", body.len());
            assert!(Envelope::decode(&body).unwrap().message == envelope.message);
        }
    }

    #[test]
    fn round_trips_envelope_from_commit_19dc5ed() {
        let body = br#"{"from":"s-1/a","to":"s-2/b","address":"192.0.2.1","message":{"PreVote":{"term":8}}}"#;
        assert_eq!(Envelope::decode(body).unwrap().encode().unwrap(), body);
    }
}
