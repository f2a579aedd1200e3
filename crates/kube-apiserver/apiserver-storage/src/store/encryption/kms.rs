//! KMS v2 (KEP-3299). The plugin encrypts one seed per KMS key, and each value is encrypted with its own key derived
//! from that seed. So the plugin is called once per seed, not once per value.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_model::unix_socket;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use ring::hkdf::{HKDF_SHA256, Prk};
use tonic::transport::Channel;
use zeroize::Zeroizing;

use super::cipher::{Cipher, random};

/// How often the plugin's key ID is polled, and how long the last result stays valid. Both are upstream's values.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const VALID_FOR: Duration = Duration::from_secs(180);
/// The polling interval after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_SEEDS: usize = 4096;
const SEED_BYTES: usize = 32;
/// The source type `HKDF_SHA256_XNONCE_AES_GCM_SEED`. With type 0, which 1.27 wrote, the plugin encrypts the data key
/// itself.
const SOURCE_TYPE_SEED: i32 = 1;

type Seed = Arc<Zeroizing<Vec<u8>>>;

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(string, tag = 1)]
    version: String,
    #[prost(string, tag = 2)]
    healthz: String,
    #[prost(string, tag = 3)]
    key_id: String,
}

/// The message of both the Encrypt request and the Decrypt response.
#[derive(Clone, PartialEq, Message)]
struct PlaintextMessage {
    #[prost(bytes, tag = 1)]
    plaintext: Vec<u8>,
    #[prost(string, tag = 2)]
    uid: String,
}

#[derive(Clone, PartialEq, Message)]
struct EncryptResponse {
    #[prost(bytes, tag = 1)]
    ciphertext: Vec<u8>,
    #[prost(string, tag = 2)]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = 3)]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct DecryptRequest {
    #[prost(bytes, tag = 1)]
    ciphertext: Vec<u8>,
    #[prost(string, tag = 2)]
    uid: String,
    #[prost(string, tag = 3)]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = 4)]
    annotations: BTreeMap<String, Vec<u8>>,
}

/// The stored form of an encrypted value.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(bytes, tag = 1)]
    data: Vec<u8>,
    #[prost(string, tag = 2)]
    key_id: String,
    #[prost(bytes, tag = 3)]
    source: Vec<u8>,
    #[prost(btree_map = "string, bytes", tag = 4)]
    annotations: BTreeMap<String, Vec<u8>>,
    #[prost(int32, tag = 5)]
    source_type: i32,
}

impl Envelope {
    fn decrypt(&self, store_key: &str, seed: &Seed) -> Result<Vec<u8>, String> {
        match self.data.split_at_checked(SEED_BYTES) {
            Some((info, sealed)) if self.source_type == SOURCE_TYPE_SEED => {
                derive_cipher(seed, info)?.decrypt(store_key, sealed)
            }
            _ => Cipher::gcm(seed)?.decrypt(store_key, &self.data),
        }
    }
}

pub struct Kms {
    channel: Channel,
    timeout: Duration,
    /// The current seed, encrypted and plain, and when the plugin last confirmed its key ID.
    current: Mutex<Option<(EncryptResponse, Seed, Instant)>>,
    /// Held while the plugin is called. Only callers without a valid seed wait for it.
    poll_state: tokio::sync::Mutex<PollState>,
    /// The error of the last attempt to encrypt, if it failed.
    last_error: Mutex<Option<String>>,
    /// Decrypted seeds, by their ciphertext.
    seeds: Mutex<HashMap<Vec<u8>, Seed>>,
}

struct PollState {
    poll_at: Instant,
    failure: String,
}

impl Kms {
    /// A `socket` of the form `/@name` is an abstract socket.
    pub fn new(socket: &str, timeout: Duration) -> Arc<Self> {
        let socket = socket.strip_prefix("/@").map_or(socket.to_owned(), |name| format!("\0{name}"));
        let channel = unix_socket::channel(socket.into());
        let poll_state = PollState { poll_at: Instant::now(), failure: String::new() }.into();
        let last_error = Mutex::new(Some("the KMS plugin has not responded yet".to_owned()));
        let this = Arc::new(Self {
            channel,
            timeout,
            poll_state,
            last_error,
            current: Mutex::default(),
            seeds: Mutex::default(),
        });
        let weak = Arc::downgrade(&this);
        // Poll in the background: plugins do not announce key rotation, and requests must not wait for the poll.
        tokio::spawn(async move {
            while let Some(kms) = weak.upgrade() {
                if let Err(error) = kms.check().await {
                    tracing::warn!(error, "KMS plugin health check failed");
                }
                drop(kms);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
        this
    }

    /// Polls the plugin if a poll is due. [`Kms::health`] reports the same result afterwards.
    pub async fn check(&self) -> Result<(), String> {
        let tried = self.poll_if_due().await.map(drop);
        *self.last_error.lock() = tried.clone().err();
        tried
    }

    pub fn health(&self) -> Result<(), String> {
        self.last_error.lock().clone().map_or(Ok(()), Err)
    }

    pub async fn encrypt(&self, store_key: &str, plain: &[u8]) -> Result<Vec<u8>, String> {
        let (EncryptResponse { ciphertext: source, key_id, annotations }, seed) = match self.valid_seed() {
            Some(valid) => valid,
            None => self.poll_if_due().await?,
        };
        let info = random(SEED_BYTES)?;
        let sealed = derive_cipher(&seed, &info)?.encrypt(store_key, plain)?;
        Ok(Envelope { data: [info, sealed].concat(), key_id, source, annotations, source_type: SOURCE_TYPE_SEED }
            .encode_to_vec())
    }

    /// Decrypts a value. Also returns whether the plugin's key has been rotated since it was encrypted.
    pub async fn decrypt(&self, store_key: &str, value: &[u8]) -> Result<(Vec<u8>, bool), String> {
        let envelope = Envelope::decode(value).map_err(|error| error.to_string())?;
        let plain = envelope.decrypt(store_key, &self.decrypt_seed(&envelope).await?)?;
        Ok((plain, self.current.lock().as_ref().is_none_or(|(wrapped, ..)| wrapped.key_id != envelope.key_id)))
    }

    /// Returns whether a value can be decrypted. Fails if an outage of the plugin or its key service may be why not.
    pub async fn can_decrypt(&self, store_key: &str, value: &[u8]) -> Result<bool, String> {
        let Ok(envelope) = Envelope::decode(value) else { return Ok(false) };
        self.check_round_trip().await?;
        match self.decrypt_seed(&envelope).await {
            Ok(seed) => Ok(envelope.decrypt(store_key, &seed).map(Zeroizing::new).is_ok()),
            Err(failure) if failure.is_transient => Err(failure.message),
            // Plugins use the same error code for a lost key and for an outage of their key service.
            Err(_) => self.check_round_trip().await.map(|()| false),
        }
    }

    /// Checks that the plugin can encrypt and decrypt right now.
    async fn check_round_trip(&self) -> Result<(), String> {
        let probe = random(SEED_BYTES)?;
        let EncryptResponse { ciphertext, key_id, annotations } =
            self.call("Encrypt", PlaintextMessage { plaintext: probe.clone(), uid: uid() }).await?;
        let plain: PlaintextMessage =
            self.call("Decrypt", DecryptRequest { ciphertext, uid: uid(), key_id, annotations }).await?;
        if plain.plaintext == probe { Ok(()) } else { Err("the KMS plugin decrypts to the wrong value".to_owned()) }
    }

    async fn decrypt_seed(&self, of: &Envelope) -> Result<Seed, CallFailure> {
        if let Some(known) = self.seeds.lock().get(&of.source) {
            return Ok(known.clone());
        }
        let (ciphertext, key_id, annotations) = (of.source.clone(), of.key_id.clone(), of.annotations.clone());
        let plain: PlaintextMessage =
            self.call("Decrypt", DecryptRequest { ciphertext, uid: uid(), key_id, annotations }).await?;
        Ok(self.cache_seed(&of.source, plain.plaintext))
    }

    fn cache_seed(&self, wrapped: &[u8], seed: Vec<u8>) -> Seed {
        let (seed, mut seeds) = (Seed::new(seed.into()), self.seeds.lock());
        if seeds.len() >= MAX_SEEDS {
            seeds.clear();
        }
        seeds.insert(wrapped.to_vec(), seed.clone());
        seed
    }

    fn valid_seed(&self) -> Option<(EncryptResponse, Seed)> {
        let (wrapped, seed, confirmed) = self.current.lock().clone()?;
        (confirmed.elapsed() < VALID_FOR).then_some((wrapped, seed))
    }

    /// Polls the plugin if a poll is due, and returns the current seed.
    async fn poll_if_due(&self) -> Result<(EncryptResponse, Seed), String> {
        let mut poll_state = self.poll_state.lock().await;
        if Instant::now() >= poll_state.poll_at {
            let refreshed = self.refresh().await;
            poll_state.poll_at = Instant::now() + if refreshed.is_ok() { POLL_INTERVAL } else { RETRY_INTERVAL };
            poll_state.failure = refreshed.err().unwrap_or_default();
        }
        self.valid_seed().ok_or_else(|| poll_state.failure.clone())
    }

    async fn refresh(&self) -> Result<(), String> {
        let Status { version, healthz, key_id } = self.call("Status", ()).await?;
        if healthz != "ok" || !matches!(&*version, "v2" | "v2beta1") || key_id.is_empty() {
            return Err(format!(
                "unhealthy or invalid KMS plugin status: healthz {healthz:?}, version {version:?}, key ID {key_id:?}"
            ));
        }
        if let Some((_, _, confirmed)) = self.current.lock().as_mut().filter(|(wrapped, ..)| wrapped.key_id == key_id) {
            *confirmed = Instant::now();
            return Ok(());
        }
        let seed = random(SEED_BYTES)?;
        let wrapped: EncryptResponse =
            self.call("Encrypt", PlaintextMessage { plaintext: seed.clone(), uid: uid() }).await?;
        if wrapped.key_id != key_id || wrapped.ciphertext.is_empty() {
            return Err(format!(
                "the KMS plugin reports key ID {key_id:?}, but Encrypt returned another key ID or no ciphertext"
            ));
        }
        let seed = self.cache_seed(&wrapped.ciphertext, seed);
        *self.current.lock() = Some((wrapped, seed, Instant::now()));
        Ok(())
    }

    async fn call<A: Message + Default + 'static>(
        &self,
        name: &str,
        asked: impl Message + 'static,
    ) -> Result<A, CallFailure> {
        let path = PathAndQuery::try_from(format!("/v2.KeyManagementService/{name}")).expect("the names are ours");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        let answer = async {
            grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
            let answer = grpc.unary(tonic::Request::new(asked), path, tonic_prost::ProstCodec::default()).await;
            answer.map(tonic::Response::into_inner)
        };
        let answer = tokio::time::timeout(self.timeout, answer).await;
        answer.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("timed out"))).map_err(|status| CallFailure {
            message: format!("KMS plugin call {name} failed: {}", status.message()),
            is_transient: is_transient(&status),
        })
    }
}

struct CallFailure {
    message: String,
    is_transient: bool,
}

impl From<CallFailure> for String {
    fn from(failure: CallFailure) -> Self {
        failure.message
    }
}

fn is_transient(status: &tonic::Status) -> bool {
    use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unauthenticated, Unavailable};
    // Only transport errors have a source.
    std::error::Error::source(status).is_some()
        || matches!(
            status.code(),
            Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unauthenticated | Unavailable
        )
}

fn uid() -> String {
    uuid::Uuid::new_v4().to_string()
}

fn derive_cipher(seed: &[u8], info: &[u8]) -> Result<Cipher, String> {
    let mut key = Zeroizing::new([0; SEED_BYTES]);
    let expanded =
        Prk::new_less_safe(HKDF_SHA256, seed).expand(&[info], HKDF_SHA256).and_then(|made| made.fill(&mut *key));
    expanded.map_err(|_| "failed to derive the data encryption key")?;
    Cipher::gcm(&*key)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_write_without_a_seed_waits_for_the_plugin() {
        let kms = Kms::new("/nowhere", RETRY_INTERVAL);
        let _unanswered = kms.poll_state.lock().await;
        assert_eq!(kms.encrypt("key", b"plain").now_or_never(), None);
        *kms.current.lock() =
            Some((EncryptResponse::default(), kms.cache_seed(&[], vec![0; SEED_BYTES]), Instant::now()));
        assert!(matches!(kms.encrypt("key", b"plain").now_or_never(), Some(Ok(_))));
    }
}
