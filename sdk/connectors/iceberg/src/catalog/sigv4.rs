//! AWS Signature Version 4, which Glue and S3 Tables require.

use object_store::{
    aws::{AwsAuthorizer, AwsCredentialProvider},
    client::{HttpRequest, HttpRequestBody},
};
use ratified_lake::Storage;
use ratified_runtime::{Cause, SinkError};
use reqwest::{
    Request,
    header::{AUTHORIZATION, HeaderValue},
};

use crate::{
    properties::{Properties, has_value},
    storage::Options,
};

const CREDENTIALS: [(&str, &str); 3] = [
    ("rest.access-key-id", "aws_access_key_id"),
    ("rest.secret-access-key", "aws_secret_access_key"),
    ("rest.session-token", "aws_session_token"),
];
const SETTINGS: [&str; 4] = ["rest.sigv4-enabled", "rest.auth.type", "rest.signing-name", "rest.signing-region"];

pub(crate) fn is_property(key: &str) -> bool {
    SETTINGS.contains(&key) || CREDENTIALS.iter().any(|(property, _)| *property == key)
}

pub(super) struct Signer {
    credentials: AwsCredentialProvider,
    service: String,
    region: String,
}

impl Signer {
    /// `None` unless the properties enable signing. Without `rest.*` credentials, it uses those of the user's S3
    /// settings.
    pub(super) fn new(properties: &Properties, s3: &Options) -> Result<Option<Self>, SinkError> {
        if !has_value(properties, "rest.sigv4-enabled", "true") && !has_value(properties, "rest.auth.type", "sigv4") {
            return Ok(None);
        }
        let region =
            ["rest.signing-region", "client.region", "s3.region"].into_iter().find_map(|key| properties.get(key));
        let region = region.cloned().or_else(|| std::env::var("AWS_REGION").ok()).ok_or_else(|| {
            SinkError::unusable("SigV4 needs a region; set the property rest.signing-region, or AWS_REGION")
        })?;
        let own = CREDENTIALS.iter().filter_map(|(from, to)| Some(((*to).to_owned(), properties.get(*from)?.clone())));
        let own: Options = own.collect();
        let mut options = vec![("aws_region".to_owned(), region.clone())];
        options.extend_from_slice(if own.is_empty() { s3 } else { &own });
        let service = properties.get("rest.signing-name").map_or("execute-api", String::as_str).to_owned();
        Ok(Some(Self { credentials: Storage::aws_credentials(&options)?, service, region }))
    }

    pub(super) async fn sign(&self, request: &mut Request) -> Result<(), SinkError> {
        let credential = self.credentials.get_credential().await.map_err(|error| {
            SinkError::determinate(format!(
                "cannot obtain AWS credentials for the catalog; set AWS_ACCESS_KEY_ID or rest.access-key-id: {}",
                Cause::new(error)
            ))
        })?;
        // The signer panics on text that a header cannot hold.
        let texts = [&credential.key_id, &self.service, &self.region].into_iter().chain(&credential.token);
        if texts.into_iter().any(|text| !text.is_ascii() || HeaderValue::from_str(text).is_err()) {
            return Err(SinkError::unusable(
                "the AWS credentials or signing settings have invalid characters; correct them",
            ));
        }
        let body = request.body().and_then(|body| body.as_bytes()).unwrap_or_default().to_vec();
        let mut signed = HttpRequest::new(HttpRequestBody::from(body));
        *signed.method_mut() = request.method().clone();
        *signed.uri_mut() = request.url().as_str().parse().map_err(|_| SinkError::unusable("invalid catalog URL"))?;
        *signed.headers_mut() = request.headers().clone();
        // Java's client moves a bearer token to this header too.
        if let Some(bearer) = signed.headers_mut().remove(AUTHORIZATION) {
            signed.headers_mut().insert("original-authorization", bearer);
        }
        let authorizer = AwsAuthorizer::new(&credential, &self.service, &self.region);
        authorizer.try_authorize(&mut signed, None).map_err(SinkError::unusable)?;
        *request.headers_mut() = signed.into_parts().0.headers;
        Ok(())
    }
}
