//! The URL option `profile`, which takes a store's credentials, region and endpoints from one AWS profile alone.
//!
//! A process can then use two accounts. The SDK's own option isn't enough, because environment variables take precedence over it.

use aws_config::profile::{ProfileFileCredentialsProvider, ProfileSet};
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::SharedCredentialsProvider;
use aws_runtime::env_config::EnvConfigValue;
use aws_types::os_shim_internal::{Env, Fs};
use aws_types::service_config::{LoadServiceConfig, ServiceConfigKey};

use super::tls::CaBundle;

/// The region for a profile that names none, as for a store without a profile.
const DEFAULT_REGION: &str = "us-east-1";

#[derive(Debug, thiserror::Error)]
pub(super) enum ProfileError {
    #[error("cannot read the AWS profiles")]
    Unreadable(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(
        "there is no AWS profile {0:?}; add it to ~/.aws/config or ~/.aws/credentials, or to the files that AWS_CONFIG_FILE and \
         AWS_SHARED_CREDENTIALS_FILE name"
    )]
    Unknown(String),
}

#[derive(Debug)]
pub(super) struct Profile(ProfileSet);

impl Profile {
    pub(super) async fn load(name: &str) -> Result<Self, ProfileError> {
        let selected = Some(name.to_owned().into());
        let profiles =
            aws_config::profile::load(&Fs::real(), &Env::real(), &Default::default(), selected).await;
        let profiles = profiles.map_err(|error| ProfileError::Unreadable(error.into()))?;
        match profiles.get_profile(name) {
            Some(_) => Ok(Self(profiles)),
            None => Err(ProfileError::Unknown(name.to_owned())),
        }
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.0.get(setting).filter(|value| !value.is_empty())
    }

    /// Returns the settings of this profile. `region` takes precedence over the profile's.
    pub(super) fn into_config(self, region: Option<&str>, bundle: &CaBundle) -> SdkConfig {
        let region = Region::new(region.or(self.get("region")).unwrap_or(DEFAULT_REGION).trim().to_owned());
        let is_on = |setting| self.get(setting).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let [use_fips, use_dual_stack] = ["use_fips_endpoint", "use_dualstack_endpoint"].map(is_on);
        let providers = ProviderConfig::without_region()
            .with_region(Some(region.clone()))
            .with_use_fips(Some(use_fips))
            .with_use_dual_stack(Some(use_dual_stack))
            .with_behavior_version(Some(BehaviorVersion::v2026_12_14()))
            .with_http_client(bundle.http_client());
        let credentials = ProfileFileCredentialsProvider::builder()
            .configure(&providers)
            .profile_name(self.0.selected_profile())
            .build();
        SdkConfig::builder()
            .region(region)
            .use_fips(use_fips)
            .use_dual_stack(use_dual_stack)
            .credentials_provider(SharedCredentialsProvider::new(credentials))
            .service_config(self)
            .build()
    }
}

impl LoadServiceConfig for Profile {
    /// Looks in the profile's `services` section, and then in the profile itself.
    fn load_config(&self, key: ServiceConfigKey<'_>) -> Option<String> {
        let setting = EnvConfigValue::new().profile(key.profile()).service_id(key.service_id());
        setting.load(&Env::from_slice(&[]), Some(&self.0)).map(|(value, _)| value.into_owned())
    }
}
