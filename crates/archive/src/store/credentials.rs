//! Credentials for S3 from the whole chain of `aws-config`: environment, profile, SSO, web identity, ECS, IMDS.

mod error;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use aws_credential_types::Credentials;
use aws_credential_types::provider::{ProvideCredentials, SharedCredentialsProvider};
use duramen_types::{Clock, HybridTime};
use futures::future::BoxFuture;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use tokio::sync::Mutex;

pub(crate) use self::error::{NoCredentials, causes};

/// How long before their expiry credentials are refreshed, so that no request is signed with nearly expired credentials.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);
/// How long to keep using valid credentials after a failed refresh, before trying again.
const REFRESH_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between reloads of the chain after the store rejects the credentials. Until then, the last result is reused.
const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Directives for a binary's `tracing` filter. They silence `aws-config` warnings, which repeat this crate's errors and include the
/// server's whole response.
pub const LOG_DIRECTIVES: &str = "aws_config::meta=error,aws_config::profile=error,aws_config::sso=error,aws_config::web_identity_token=error";

/// Builds a new provider chain. This is needed because `aws-config` reads the profile files only once per chain.
pub(crate) type ProviderFactory =
    Box<dyn Fn() -> BoxFuture<'static, Option<SharedCredentialsProvider>> + Send + Sync>;

pub(crate) struct CredentialChain {
    build_provider: ProviderFactory,
    clock: Arc<dyn Clock>,
    /// Only one request at a time queries the chain. The others wait for its result.
    state: Mutex<ChainState>,
}

#[derive(Debug)]
struct ChainState {
    provider: SharedCredentialsProvider,
    cached: Option<CachedCredential>,
    /// The monotonic time of the last reload, and whether it found new credentials.
    last_reload: Option<(Duration, bool)>,
}

#[derive(Debug)]
struct CachedCredential {
    credential: Arc<AwsCredential>,
    refresh_at: HybridTime,
    expires_at: HybridTime,
}

impl CredentialChain {
    /// Creates a chain that starts with `provider`. `build_provider` must build an equivalent provider.
    pub(crate) fn new(
        provider: SharedCredentialsProvider,
        build_provider: ProviderFactory,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            build_provider,
            clock,
            state: Mutex::new(ChainState { provider, cached: None, last_reload: None }),
        }
    }

    /// Reloads the credentials after the store has rejected them, since an operator may have replaced them. Returns whether new credentials
    /// were found. The next request then uses them.
    pub(crate) async fn renew(&self) -> bool {
        let mut state = self.state.lock().await;
        let now = self.clock.monotonic();
        // Many requests are rejected at the same time, and only the first one reloads.
        if let Some((last_reload, found)) = state.last_reload
            && now.saturating_sub(last_reload) < MIN_RELOAD_INTERVAL
        {
            return found;
        }
        let mut found = false;
        if let Some(provider) = (self.build_provider)().await
            && let Ok(fresh) = provider.provide_credentials().await
            && let Ok(fresh) = CachedCredential::of(&fresh)
        {
            found = state.cached.as_ref().is_none_or(|before| !before.is_same(&fresh));
            if found {
                tracing::info!("the object store rejected the credentials; switching to newly loaded ones");
                state.provider = provider;
                state.cached = Some(fresh);
            }
        }
        state.last_reload = Some((now, found));
        found
    }
}

impl fmt::Debug for CredentialChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chain").finish_non_exhaustive()
    }
}

impl CachedCredential {
    /// Removes line breaks around the values, and rejects a value that can't be sent in a header.
    fn of(fresh: &Credentials) -> Result<Self, NoCredentials> {
        let cleaned = |value: &str, what: &str| {
            let value = value.trim_matches(['\r', '\n']);
            if value.contains(char::is_control) {
                let reason = format!("{what} contains a line break or another control character");
                return Err(NoCredentials { reason, is_transient: false });
            }
            Ok(value.to_owned())
        };
        let credential = Arc::new(AwsCredential {
            key_id: cleaned(fresh.access_key_id(), "the access key (AWS_ACCESS_KEY_ID)")?,
            secret_key: cleaned(fresh.secret_access_key(), "the secret key (AWS_SECRET_ACCESS_KEY)")?,
            token: fresh
                .session_token()
                .map(|token| cleaned(token, "the session token (AWS_SESSION_TOKEN)"))
                .transpose()?,
        });
        Ok(match fresh.expiry().and_then(|at| at.duration_since(UNIX_EPOCH).ok()) {
            Some(since_1970) => {
                let expires_at = HybridTime::ZERO.after(since_1970);
                Self { credential, refresh_at: expires_at.before(REFRESH_MARGIN), expires_at }
            }
            None => Self { credential, refresh_at: HybridTime::MAX, expires_at: HybridTime::MAX },
        })
    }

    fn is_same(&self, other: &Self) -> bool {
        let parts = |of: &Self| {
            let AwsCredential { key_id, secret_key, token } = &*of.credential;
            (key_id.clone(), secret_key.clone(), token.clone(), of.expires_at)
        };
        parts(self) == parts(other)
    }
}

#[async_trait]
impl CredentialProvider for CredentialChain {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut state = self.state.lock().await;
        let ChainState { provider, cached, .. } = &mut *state;
        if let Some(found) = cached.as_ref()
            && self.clock.now() < found.refresh_at
        {
            return Ok(Arc::clone(&found.credential));
        }
        let asked =
            provider.provide_credentials().await.map_err(|error| NoCredentials::from_provider_error(&error));
        let now = self.clock.now();
        let error = match asked.and_then(|fresh| CachedCredential::of(&fresh)) {
            Ok(mut fresh) => {
                // If instance metadata is unreachable, its provider returns the old credentials. Back off, so that not every request waits
                // for it.
                if now < fresh.expires_at && cached.as_ref().is_some_and(|before| before.is_same(&fresh)) {
                    fresh.refresh_at =
                        fresh.refresh_at.max(now.after(REFRESH_RETRY_INTERVAL).min(fresh.expires_at));
                }
                return Ok(Arc::clone(&cached.insert(fresh).credential));
            }
            Err(error) => error,
        };
        match cached.as_mut() {
            // The provider may be down only briefly, and the cached credentials are still valid.
            Some(found) if now < found.expires_at => {
                tracing::warn!(%error, "can't renew the credentials; using the old ones until they expire");
                found.refresh_at = now.after(REFRESH_RETRY_INTERVAL).min(found.expires_at);
                Ok(Arc::clone(&found.credential))
            }
            _ => Err(object_store::Error::Generic { store: "S3", source: Box::new(error) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use aws_credential_types::provider::error::CredentialsError;
    use aws_credential_types::provider::future;

    use super::*;

    /// Seconds since 1970, set by the test.
    #[derive(Debug, Clone, Default)]
    struct TestClock(Arc<AtomicU64>);

    impl Clock for TestClock {
        fn now(&self) -> HybridTime {
            HybridTime::ZERO.after(Duration::from_secs(self.0.load(Ordering::SeqCst)))
        }

        fn monotonic(&self) -> Duration {
            Duration::from_secs(self.0.load(Ordering::SeqCst))
        }
    }

    /// A provider of credentials that are valid for an hour. Their key id is a sequence number.
    #[derive(Debug, Default)]
    struct HourlyProvider {
        time: TestClock,
        given: AtomicU64,
        is_down: Arc<AtomicBool>,
    }

    impl ProvideCredentials for HourlyProvider {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            if self.is_down.load(Ordering::SeqCst) {
                let error = CredentialsError::provider_error("StatusCode(503)");
                return future::ProvideCredentials::ready(Err(error));
            }
            let given = self.given.fetch_add(1, Ordering::SeqCst);
            let expiry = UNIX_EPOCH + self.time.monotonic() + Duration::from_secs(3600);
            let name = given.to_string();
            future::ProvideCredentials::ready(Ok(Credentials::new(
                name,
                "secret",
                None,
                Some(expiry),
                "test",
            )))
        }
    }

    fn chain(provider: impl ProvideCredentials + 'static, clock: Arc<dyn Clock>) -> CredentialChain {
        let nothing_else: ProviderFactory = Box::new(|| Box::pin(async { None }));
        CredentialChain::new(SharedCredentialsProvider::new(provider), nothing_else, clock)
    }

    #[derive(Debug)]
    struct EmptyProvider;

    impl ProvideCredentials for EmptyProvider {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            future::ProvideCredentials::ready(Err(CredentialsError::not_loaded("no profile, no role")))
        }
    }

    #[tokio::test]
    async fn credentials_are_cached_until_shortly_before_expiry() {
        let time = TestClock::default();
        let chain =
            chain(HourlyProvider { time: time.clone(), ..HourlyProvider::default() }, Arc::new(time.clone()));
        let name_at = async |seconds: u64| {
            time.0.store(seconds, Ordering::SeqCst);
            chain.get_credential().await.unwrap().key_id.clone()
        };
        assert_eq!(name_at(0).await, "0");
        assert_eq!(name_at(3299).await, "0");
        assert_eq!(name_at(3300).await, "1");
        assert_eq!(name_at(3301).await, "1");
    }

    #[tokio::test]
    async fn valid_credentials_outlast_a_provider_outage() {
        let time = TestClock::default();
        let hourly = HourlyProvider { time: time.clone(), ..HourlyProvider::default() };
        let is_down = Arc::clone(&hourly.is_down);
        let chain = chain(hourly, Arc::new(time.clone()));
        let name_at = async |seconds: u64| {
            time.0.store(seconds, Ordering::SeqCst);
            chain.get_credential().await.map(|credential| credential.key_id.clone())
        };
        assert_eq!(name_at(0).await.unwrap(), "0");
        is_down.store(true, Ordering::SeqCst);
        assert_eq!(name_at(3300).await.unwrap(), "0");
        assert_eq!(name_at(3599).await.unwrap(), "0");
        let at = crate::At { operation: crate::Operation::Read, key: "k".into(), url: "s3://b".into() };
        let error = super::super::classify::classify(at, &name_at(3600).await.unwrap_err());
        assert!(matches!(error, crate::Error::NoCredentialsNow { .. }), "{error}");
        assert!(error.is_retryable() && !error.may_have_had_effect(), "{error}");
        // Once the provider is back, the next request gets new credentials. While it is down, refreshes are rate-limited.
        is_down.store(false, Ordering::SeqCst);
        assert_eq!(name_at(3601).await.unwrap(), "1");
        is_down.store(true, Ordering::SeqCst);
        assert_eq!(name_at(6902).await.unwrap(), "1");
        is_down.store(false, Ordering::SeqCst);
        assert_eq!(name_at(6931).await.unwrap(), "1");
        assert_eq!(name_at(6932).await.unwrap(), "2");
    }

    #[tokio::test]
    async fn missing_credentials_error_names_the_sources() {
        let chain = chain(EmptyProvider, Arc::new(TestClock::default()));
        let error = chain.get_credential().await.unwrap_err();
        let at = crate::At { operation: crate::Operation::Read, key: "k".into(), url: "s3://b".into() };
        let error = super::super::classify::classify(at, &error);
        assert!(matches!(error, crate::Error::NoCredentials { .. }) && !error.is_retryable(), "{error}");
        assert!(
            error.to_string().contains("no profile, no role") && error.to_string().contains("AWS_PROFILE"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn reloads_of_rejected_credentials_are_rate_limited() {
        let key =
            |name: &str| SharedCredentialsProvider::new(Credentials::new(name, "secret", None, None, "test"));
        let time = TestClock::default();
        let written = Arc::new(parking_lot::Mutex::new("first"));
        let file = Arc::clone(&written);
        let reads = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&reads);
        let build_provider: ProviderFactory = Box::new(move || {
            counted.fetch_add(1, Ordering::SeqCst);
            let provider = key(*file.lock());
            Box::pin(async { Some(provider) })
        });
        let chain = CredentialChain::new(key("first"), build_provider, Arc::new(time.clone()));
        let used = async || chain.get_credential().await.unwrap().key_id.clone();
        assert_eq!(used().await, "first");
        assert!(!chain.renew().await, "the file is as it was");
        *written.lock() = "second";
        assert_eq!((chain.renew().await, used().await.as_str()), (false, "first"), "it was just looked at");
        time.0.store(5, Ordering::SeqCst);
        assert!(
            chain.renew().await && chain.renew().await,
            "the old credentials were rejected for other requests too"
        );
        assert_eq!((used().await.as_str(), reads.load(Ordering::SeqCst)), ("second", 2));
    }
}
