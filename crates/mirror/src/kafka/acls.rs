//! The requests for ACLs.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{CreateAclsRequest, DescribeAclsRequest};

use super::{Kafka, check, omitted, text};
use crate::acls::{Binding, Bindings};
use crate::{Error, Result};

/// The filter value that matches everything.
const ANY: i8 = 1;

pub(crate) async fn describe(kafka: &Kafka, broker: &str) -> Result<Bindings> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = kafka.call(broker, &request).await?;
    if response.error_code == ResponseError::SecurityDisabled.code() {
        return Err(Error::rejected("Kafka has no authorizer", "omit --acls, or configure an authorizer"));
    }
    check(response.error_code, None, format_args!("the request for its ACLs"))?;
    let mut bindings = Bindings::new();
    for resource in response.resources {
        bindings.extend(resource.acls.iter().map(|acl| Binding {
            principal: acl.principal.to_string(),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.to_string(),
            pattern_type: resource.pattern_type,
            host: acl.host.to_string(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        }));
    }
    Ok(bindings)
}

pub(crate) async fn create(kafka: &Kafka, broker: &str, bindings: &[Binding]) -> Result {
    let creations = bindings.iter().map(|binding| {
        AclCreation::default()
            .with_principal(text(&binding.principal))
            .with_resource_type(binding.resource_type)
            .with_resource_name(text(&binding.resource_name))
            .with_resource_pattern_type(binding.pattern_type)
            .with_host(text(&binding.host))
            .with_operation(binding.operation)
            .with_permission_type(binding.permission_type)
    });
    let request = CreateAclsRequest::default().with_creations(creations.collect());
    let results = kafka.call(broker, &request).await?.results;
    if results.len() != bindings.len() {
        return Err(omitted("the results of some ACLs"));
    }
    results.iter().zip(bindings).try_for_each(|(result, binding)| {
        let what = format_args!("the ACL \"{binding}\" of {}", binding.principal);
        check(result.error_code, result.error_message.as_ref(), what)
    })
}
