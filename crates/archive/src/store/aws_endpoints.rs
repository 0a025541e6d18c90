//! The default endpoints of S3 and KMS, which depend on the region and on the FIPS and dual-stack settings.

use aws_config::SdkConfig;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoEndpoint {
    #[error(
        "S3 has no FIPS endpoint in China; turn off AWS_USE_FIPS_ENDPOINT or the profile's use_fips_endpoint, or set \
         AWS_ENDPOINT_URL_S3"
    )]
    Fips,
    #[error("the KMS endpoints of the partition {0} are unknown; set AWS_ENDPOINT_URL_KMS")]
    Partition(String),
}

/// Returns the S3 endpoint without the bucket, or `None` for the standard one, which `object_store` knows.
pub(super) fn s3(environment: &SdkConfig, region: &str) -> Result<Option<String>, NoEndpoint> {
    let fips = fips_suffix(environment);
    let dual_stack = if environment.use_dual_stack() == Some(true) { ".dualstack" } else { "" };
    let domain = match (region.starts_with("cn-"), fips, dual_stack) {
        (true, "", _) => "amazonaws.com.cn",
        (true, ..) => return Err(NoEndpoint::Fips),
        (false, "", "") => return Ok(None),
        (false, ..) => "amazonaws.com",
    };
    Ok(Some(format!("https://s3{fips}{dual_stack}.{region}.{domain}")))
}

pub(super) fn kms(environment: &SdkConfig, partition: &str, region: &str) -> Result<String, NoEndpoint> {
    let domain = match (partition, environment.use_dual_stack() == Some(true)) {
        ("aws" | "aws-us-gov", false) => "amazonaws.com",
        ("aws" | "aws-us-gov", true) => "api.aws",
        ("aws-cn", false) => "amazonaws.com.cn",
        ("aws-cn", true) => "api.amazonwebservices.com.cn",
        _ => return Err(NoEndpoint::Partition(partition.to_owned())),
    };
    Ok(format!("https://kms{}.{region}.{domain}", fips_suffix(environment)))
}

fn fips_suffix(environment: &SdkConfig) -> &'static str {
    if environment.use_fips() == Some(true) { "-fips" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(fips: bool, dual_stack: bool) -> SdkConfig {
        SdkConfig::builder().use_fips(fips).use_dual_stack(dual_stack).build()
    }

    #[test]
    fn s3_endpoint_follows_fips_and_dual_stack() {
        for (region, fips, dual_stack, expected) in [
            ("us-east-2", false, false, None),
            ("us-east-2", true, false, Some("https://s3-fips.us-east-2.amazonaws.com")),
            ("us-east-2", false, true, Some("https://s3.dualstack.us-east-2.amazonaws.com")),
            ("us-gov-west-1", true, true, Some("https://s3-fips.dualstack.us-gov-west-1.amazonaws.com")),
            ("cn-north-1", false, false, Some("https://s3.cn-north-1.amazonaws.com.cn")),
            ("cn-north-1", false, true, Some("https://s3.dualstack.cn-north-1.amazonaws.com.cn")),
        ] {
            assert_eq!(s3(&environment(fips, dual_stack), region).unwrap().as_deref(), expected);
        }
        assert_eq!(s3(&environment(true, false), "cn-north-1"), Err(NoEndpoint::Fips));
    }

    #[test]
    fn kms_endpoint_follows_fips_and_dual_stack() {
        for (partition, region, fips, dual_stack, expected) in [
            ("aws", "us-east-2", false, false, "https://kms.us-east-2.amazonaws.com"),
            ("aws", "us-east-2", true, false, "https://kms-fips.us-east-2.amazonaws.com"),
            ("aws", "us-east-2", false, true, "https://kms.us-east-2.api.aws"),
            ("aws-us-gov", "us-gov-west-1", true, true, "https://kms-fips.us-gov-west-1.api.aws"),
            ("aws-cn", "cn-north-1", false, false, "https://kms.cn-north-1.amazonaws.com.cn"),
            ("aws-cn", "cn-north-1", false, true, "https://kms.cn-north-1.api.amazonwebservices.com.cn"),
        ] {
            assert_eq!(kms(&environment(fips, dual_stack), partition, region).unwrap(), expected);
        }
        kms(&environment(false, false), "aws-iso", "us-iso-east-1").unwrap_err();
    }
}
