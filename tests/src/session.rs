//! Temporary credentials from an S3 server's STS.

use anyhow::{Context, Result, bail};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;

use crate::s3::{Credentials, REGION, send_request};
use crate::{Bucket, ServerKind};

/// Temporary credentials for an S3 server. The keys are valid only together with the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    pub access_key: String,
    pub secret_key: String,
    pub token: String,
}

impl Bucket {
    /// Requests temporary credentials with full access from the server's STS.
    ///
    /// The in-process server has no STS. For that server, this returns the permanent keys and a token that is ignored.
    pub fn session(&self) -> Result<Session> {
        let Credentials { access_key, secret_key } = self.server().credentials().clone();
        if self.server().kind() == ServerKind::InProcess {
            return Ok(Session { access_key, secret_key, token: "unused".to_owned() });
        }
        let credential = AwsCredential { key_id: access_key, secret_key, token: None };
        let body = "Action=AssumeRole&Version=2011-06-15&DurationSeconds=3600".to_owned();
        let mut request = hyper::Request::post(format!("{}/", self.server().endpoint()))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(HttpRequestBody::from(body.clone()))?;
        AwsAuthorizer::new(&credential, "sts", REGION).try_authorize(&mut request, None)?;
        let (status, answer) = send_request(request.map(|_| body))?;
        if status != 200 {
            bail!("{} returned no session: {status} {answer}", self.server().endpoint());
        }
        let element = |name: &str| {
            let (_, rest) = answer.split_once(&format!("<{name}>"))?;
            Some(rest.split_once("</")?.0.to_owned())
        };
        let element = |name: &str| element(name).with_context(|| format!("no {name} in {answer}"));
        Ok(Session {
            access_key: element("AccessKeyId")?,
            secret_key: element("SecretAccessKey")?,
            token: element("SessionToken")?,
        })
    }
}
